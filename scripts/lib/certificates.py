"""Certificates for tests of TLS, by openssl: a CA, and one certificate that a node and a client may both use."""

import subprocess

NAMES = "subjectAltName=DNS:localhost,IP:127.0.0.1"


def openssl(folder, *words):
    done = subprocess.run(["openssl", *map(str, words)], cwd=folder, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"openssl {' '.join(map(str, words))} failed:\n{done.stderr}")


def make(folder):
    """Leaves ca.crt, node.crt and node.key in a folder, which it gives back."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "names").write_text(NAMES)
    key = ["-newkey", "rsa:2048", "-nodes", "-keyout"]
    # Python 3.13 refuses a CA that states no key usage.
    usage = ["-addext", "keyUsage=critical,keyCertSign"]
    openssl(folder, "req", "-x509", *key, "ca.key", "-subj", "/CN=test CA", *usage, "-days", 2, "-out", "ca.crt")
    openssl(folder, "req", *key, "node.key", "-subj", "/CN=slotcast", "-out", "node.csr")
    openssl(folder, "x509", "-req", "-in", "node.csr", "-CA", "ca.crt", "-CAkey", "ca.key", "-CAcreateserial", "-days", 2,
            "-extfile", "names", "-out", "node.crt")
    return folder


def flags(folder):
    """What a server is told of them."""
    return ["--tls-cert-file", folder / "node.crt", "--tls-key-file", folder / "node.key", "--tls-ca-cert-file", folder / "ca.crt"]
