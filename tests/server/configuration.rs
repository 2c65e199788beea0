//! A Redis user's files and flags start a node.

use std::path::PathBuf;
use std::process::Command;

use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::Frame;

use crate::node::{Node, binary};

/// An empty folder, which is removed with this. Its path is short enough for a socket.
pub struct Folder(pub PathBuf);

impl Folder {
    pub fn new(test: &str) -> Folder {
        let path = std::env::temp_dir().join(format!("slotcast-{test}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(&path).expect("a folder");
        Folder(path)
    }

    pub fn path(&self, name: &str) -> String {
        self.0.join(name).to_str().expect("text").to_owned()
    }

    /// Writes a file; its path.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        std::fs::create_dir_all(self.0.join(name).parent().expect("a folder")).expect("a folder");
        std::fs::write(self.0.join(name), content).expect("written");
        self.path(name)
    }

    /// Empty if there is no such file.
    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.join(name)).unwrap_or_default()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// What `--check-config` says on standard error: remarks, or why it refuses.
pub fn checked(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(binary()).arg("--check-config").args(arguments).output().expect("it runs");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(said) } else { Err(said) }
}

/// A node whose first argument is a file.
fn start_with(file: &str, flags: &[&str]) -> Node {
    let command = || {
        let mut command = Command::new(binary());
        command.arg(file);
        command
    };
    Node::start_by(command, flags)
}

fn setting(node: &Node, name: &str) -> String {
    let reply = node.connect().ask(&format!("CONFIG GET {name}"));
    reply.split_once("\n2) ").expect("a value").1.trim_matches('"').to_owned()
}

#[test]
fn every_directive_of_redis_and_valkey_is_taken_from_a_file_and_as_a_flag() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/directives.conf");
    let lines = Vec::from_iter(include_str!("directives.conf").lines().filter(|line| !line.starts_with('#')));
    let flags = Vec::from_iter(lines.iter().map(|line| format!("--{line}")));
    let said = checked(&[file]).expect("good");
    assert_eq!(checked(&Vec::from_iter(flags.iter().map(String::as_str))).as_ref(), Ok(&said));
    assert_eq!((said.lines().count(), said.matches("array-slice-size").count()), (1, 1), "{said}");
    let known = start_with(file, &[]).connect().ask("CONFIG GET *");
    for name in lines.iter().filter_map(|line| line.split(' ').next()) {
        assert!(known.contains(&format!("\"{name}\"")), "{name}");
    }
}

#[test]
fn included_files_are_read_in_their_place() {
    let folder = Folder::new("include");
    folder.write("more/1.conf", b"# Gr\xf6\xdfe\r\nhz 11\r\ntimeout 1000\r\ninclude ../last\r\n");
    folder.write("more/2.conf", Vec::from_iter("\u{feff}HZ\t12".encode_utf16().flat_map(u16::to_le_bytes)));
    folder.write("more/.hidden.conf", "nonsense");
    folder.write("last", "slowlog-max-len 7\nacllog-max-len 7");
    let file = folder.write("main.conf", "hz 5\ninclude more/*.conf\ninclude none/*.conf\ntimeout 2000");
    let node =
        start_with(&file, &["--acllog-max-len", "1", "--include", &folder.write("flag", "acllog-max-len 8")]);
    let settings = ["hz", "timeout", "slowlog-max-len", "acllog-max-len"].map(|name| setting(&node, name));
    assert_eq!(settings, ["12", "2000", "7", "8"]);
}

#[test]
fn a_wrong_include_is_named_with_its_file_and_line() {
    let folder = Folder::new("wrong-include");
    let file = folder.write("main.conf", "include other");
    for (other, words) in [
        ("\ninclude missing", "other:2: include: cannot read missing"),
        ("include main.conf", "includes itself"),
        ("include /dev/zero", "larger than 1 MiB"),
        ("\n\nhz x", "other:3: 'hz x'"),
    ] {
        folder.write("other", other);
        let said = checked(&[&file]).expect_err("refused");
        assert!(said.contains(words), "{said}");
    }
}

#[test]
fn the_check_reads_users_too() {
    assert!(checked(&["--bind", "*", "--user", "default", "on", ">word", "+psync", "-@all"]).is_ok());
    assert!(
        checked(&["--bind", "*", "--user", "default on nopass"]).unwrap_err().contains("needs no password")
    );
    assert!(checked(&["--aclfile", "/nowhere/users"]).expect("good").contains("not checked"));
}

#[test]
fn a_node_starts_with_whatever_acl_save_has_written() {
    let folder = Folder::new("acl-save");
    let flags = ["--aclfile", &folder.write("users.acl", "")];
    let node = Node::start(&flags);
    let mut admin = node.connect();
    for (name, rules) in [
        ("", &["on"][..]),
        ("a", &["+select|0 +get"]),
        ("b", &["+select|0\nuser c on nopass"]),
        ("d", &["(+get ~a))"]),
        ("e", &["on", "%R~*", "%W~*", "~x", "+psync"]),
    ] {
        assert_eq!(admin.call([&["ACL", "SETUSER", name], rules].concat()), "OK");
    }
    let before = admin.ask("ACL LIST");
    assert!(before.contains("user e on ~* "), "{before}");
    assert_eq!(admin.ask("ACL SAVE"), "OK");
    assert_eq!(Node::start(&flags).connect().ask("ACL LIST"), before);
}

#[test]
fn config_set_takes_the_current_value_of_every_directive() {
    let folder = Folder::new("current-values");
    let pidfile = format!("{}/pid", folder.0.display());
    for flags in [&[][..], &["--daemonize", "yes", "--supervised", "auto", "--pidfile", &pidfile]] {
        let node = Node::start(flags);
        let mut client = node.connect();
        client.send(b"CONFIG GET *\r\n");
        let Some(Frame::Array(all)) = client.next() else { panic!("no list") };
        assert!(all.len() > 600, "{} names and values", all.len());
        let mut refused = Vec::new();
        for pair in all.chunks(2) {
            let [Frame::Bulk(name), Frame::Bulk(value)] = pair else { panic!("{pair:?}") };
            client.send([&b"CONFIG"[..], b"SET", name, value].iter().collect::<OwnedArgs>().encoded());
            if !matches!(client.next(), Some(Frame::Simple(_))) {
                refused.push(String::from_utf8_lossy(name));
            }
        }
        let hidden = "sentinel-password user rename-command cluster-secret masterauth primaryauth";
        assert_eq!(refused.join(" "), hidden, "CONFIG GET does not show their values");
        assert_eq!(client.ask("CONFIG SET Syslog-Enabled NO rdbchecksum yes"), "OK");
        assert!(client.ask("CONFIG SET hz 20 pidfile other").contains("immutable"));
        client.send(b"CONFIG GET *\r\n");
        assert_eq!(client.next(), Some(Frame::Array(all)));
    }
}
