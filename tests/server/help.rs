//! The ways to ask the program for help.

use crate::node::succeeds;
use crate::tools::refused;

#[test]
fn the_full_help_begins_with_the_short_one() {
    let short = succeeds(&["-h"]);
    let full = succeeds(&["--help"]);
    assert!(full.starts_with(&short), "{full}");
    // scripts/cluster looks for these three texts.
    assert!(succeeds(&["cluster", "help", "kill"]).contains("cluster kill"));
    assert!(short.contains("slotcast cluster "), "{short}");
    assert!(full.contains("--standalone-port") && !short.contains("--standalone-port"));
    assert_eq!(succeeds(&["help"]), short);
    assert_eq!(succeeds(&["--port", "7000", "--help"]), full);
}

#[test]
fn help_explains_a_command_or_a_directive() {
    assert!(succeeds(&["help", "restore"]).contains("Usage: slotcast restore"));
    let up = succeeds(&["help", "cluster", "up"]);
    assert!(up.contains("--nodes") && up.contains("--base-port"), "{up}");
    assert!(succeeds(&["help", "maxclients"]).contains("default: 10000; live"));
    assert!(refused(&["help", "nothing"]).contains("no such command or directive"));
}

#[test]
fn a_misspelt_command_points_to_the_help() {
    let error = refused(&["stauts", "redis://:secret@127.0.0.1:7001"]);
    assert!(error.contains("slotcast -h") && !error.contains("secret"), "{error}");
}
