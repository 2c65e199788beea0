"""A round-robin load balancer that a test can make fail."""

import time

from proxy import Proxy


class Balancer(Proxy):
    def __init__(self, *ports):
        # Pushes wait while this is true.
        self.holds_pushes = False
        # Sees each chunk of requests. "trap" puts it into `trapped`, "lose" loses its reply; both then close the connection.
        # "swallow" is like "trap", but leaves the connection open.
        self.on_request = lambda _: None
        self.trapped = []
        # All chunks so far, in each direction.
        self.sent = []
        self.received = []
        # Makes the server refuse the options of SUBSCRIBE that its first release lacks.
        self.is_first_release = False
        self._verdicts = {}
        super().__init__(*ports)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.holds_pushes = False
        self.close()

    def count(self, word):
        """How often this was a word of a request."""
        return b"".join(self.sent).count(b"\r\n%s\r\n" % word.encode())

    def pass_requests(self, link):
        for chunk in self.requests(link):
            self.sent.append(chunk)
            if self.is_first_release:
                chunk = chunk.replace(b"REASONS", b"UNKNOWN")
            verdict = self._verdicts[link] = self.on_request(chunk)
            if verdict in ("trap", "swallow"):
                self.trapped.append(chunk)
            else:
                link.server.sendall(chunk)
            if verdict == "trap":
                link.cut()

    def pass_replies(self, link):
        for chunk in self.chunks(link.server):
            if self._verdicts.get(link) == "lose":
                return
            while self.holds_pushes and b"\r\ninv" in chunk:
                time.sleep(0.01)
            self.received.append(chunk)
            link.client.sendall(chunk)
