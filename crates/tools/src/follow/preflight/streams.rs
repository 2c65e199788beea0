//! Warns of a source whose new streams remember iids for another time than the target's. Its replication stream does not carry that.

use slotcast_keyspace::types::producers::Retention;

use crate::client::reply::setting;
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::Server;

/// For an import by PSYNC.
pub fn check(master: &mut Server, findings: &mut Findings) {
    let Retention { duration, size } = Retention::default();
    for (name, ours) in [("stream-idmp-duration", duration), ("stream-idmp-maxsize", size)] {
        let Ok(reply) = master.node.attempt(&["CONFIG", "GET", name]) else { return };
        if let Some(theirs) = setting::<u64>(&reply).filter(|theirs| *theirs != ours) {
            findings.warn(
                &format!("{} has {name} {theirs}, but streams that are created during the move get {ours} at the target", master.address),
                "if your programs create streams for XADD IDMP, add --by-scan, and give the target's nodes the same setting",
            );
        }
    }
}
