//! Writes keys and reads them back from replicas, which may be a moment behind. All are in one slot, so that `run` can tell by
//! the nodes' figures who answered.

use std::error::Error;
use std::time::{Duration, Instant};

use redis::AsyncCommands;
use redis::cluster_read_routing::RandomReplicaStrategy;

const PATIENCE: Duration = Duration::from_secs(5);

/// Ends with an error if a key is not what was written.
pub async fn run() -> Result<(), Box<dyn Error>> {
    let mut client = crate::connect(crate::builder().read_routing_strategy(RandomReplicaStrategy)).await?;
    for value in 0..20_i64 {
        for key in (0..20).map(|n| format!("{{read}}:{n}")) {
            client.set::<_, _, ()>(&key, value).await?;
            let end = Instant::now() + PATIENCE;
            while client.get::<_, Option<i64>>(&key).await? != Some(value) {
                if Instant::now() > end {
                    return Err(format!("{key} is not {value} within {PATIENCE:?}").into());
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }
    println!("ok - reads what it has written");
    Ok(())
}
