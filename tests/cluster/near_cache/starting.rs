//! How a near cache starts: the application's hooks and their positions, and what it says when something can never work.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::changes::Changes;
use slotcast_near_cache::error::Error;
use slotcast_near_cache::failure::Doing;
use slotcast_near_cache::options::{Login, Options};
use slotcast_near_cache::positions::{PositionFile, PositionStore};
use slotcast_wire::position::Position;
use tokio::time::timeout;

use crate::near_cache::absences::until;
use crate::near_cache::play;
use crate::near_cache::reads::{cache, options};
use crate::nodes::{Cluster, LIMIT};

/// Keeps things beside the cluster.
#[derive(Clone)]
struct Application {
    options: Options,
    file: PositionFile,
    /// What its hooks were told.
    told: Arc<Mutex<Vec<String>>>,
    is_broken: Arc<AtomicBool>,
}

impl Application {
    fn note(&self, told: impl IntoIterator<Item = String>) -> Result<(), &'static str> {
        if self.is_broken.load(Ordering::SeqCst) {
            return Err("the index is down");
        }
        self.told.lock().extend(told);
        Ok(())
    }

    /// With what it was told before it serves.
    async fn start(&self) -> Result<(NearCache, Vec<String>), Error> {
        let [first, cold, changed] = [self.clone(), self.clone(), self.clone()];
        let names = |changes: Changes| changes.keys.into_iter().map(|key| key.escape_ascii().to_string());
        let builder = NearCache::builder(self.options.clone())
            .positions(self.file.clone())
            .on_first_sync(move |_| ready(first.note(["first sync".to_owned()])))
            .on_cold_start(move |_| ready(cold.note(["cold start".to_owned()])))
            .on_change(move |changes| ready(changed.note(names(changes))));
        self.told.lock().clear();
        let cache = builder.connect().await?;
        Ok((cache, std::mem::take(&mut self.told.lock())))
    }

    async fn runs_once(&self) -> Vec<String> {
        let (cache, told) = self.start().await.unwrap();
        cache.close().await;
        told
    }
}

#[test]
fn hooks_are_told_all_that_has_happened_since_they_last_succeeded() {
    play(async {
        let cluster = Cluster::start("near-hooks", &[]);
        let (file, (told, is_broken)) =
            (PositionFile::new(cluster.dir.join("positions")), Default::default());
        let app = Application { options: options(&cluster), file, told, is_broken };
        app.is_broken.store(true, Ordering::SeqCst);
        assert!(matches!(app.start().await, Err(Error::Source(_))));
        app.is_broken.store(false, Ordering::SeqCst);
        assert_eq!(app.runs_once().await, ["first sync"], "the one that failed has saved nothing");
        cluster.ask(&["SET", "while away", "v"]);
        let (cache, told) = app.start().await.unwrap();
        assert_eq!(told, ["while away"]);
        cluster.ask(&["SET", "while there", "v"]);
        until("it is told", async || *app.told.lock() == ["while there"]).await;
        let mut failures = cache.failures();
        app.is_broken.store(true, Ordering::SeqCst);
        cluster.ask(&["SET", "not handled", "v"]);
        while timeout(LIMIT, failures.next()).await.unwrap().unwrap().doing != Doing::Syncing {}
        cache.close().await;
        app.is_broken.store(false, Ordering::SeqCst);
        assert_eq!(app.runs_once().await, ["not handled"]);
        let spoilers: [fn(&mut Vec<Position>); 4] = [
            |saved| saved[0].lineage += 1,
            |saved| saved[0].index += 1_000_000, // the log has gone back
            |saved| saved.push(Position { shard: 99, lineage: 7, index: 1 }), // a shard has ended
            |saved| _ = saved.pop(),             // a shard is new
        ];
        for (n, spoil) in spoilers.into_iter().enumerate() {
            let mut saved = app.file.load().unwrap();
            spoil(&mut saved);
            app.file.save(&saved).unwrap();
            assert_eq!(app.runs_once().await, ["cold start"], "case {n}");
        }
        assert_eq!(app.runs_once().await, [""; 0]);
    });
}

#[test]
fn what_can_never_work_is_reported() {
    play(async {
        let cluster = Cluster::start("near-failures", &[]);
        let reports = async |cache: &NearCache, doing: Doing, why: &str| {
            let mut failures = cache.failures();
            let loaded = cache.get_or_load("k", async |_| Ok::<_, Infallible>(Some("v".to_owned())));
            let reported = async {
                loop {
                    match failures.next().await.unwrap() {
                        failure if failure.doing == doing => break failure.to_string(),
                        _ => {}
                    }
                }
            };
            let (_, reported) = tokio::join!(loaded, timeout(LIMIT, reported));
            assert!(reported.as_ref().unwrap().contains(why), "{reported:?}");
        };
        let user = ["ACL", "SETUSER", "reader", "on", ">secret", "%R~*", "+@all"];
        assert_eq!(cluster.ask(&user), "+OK");
        let login = Some(Login { user: "reader".into(), password: "secret".into() });
        let mut reading = Options { login, ..options(&cluster) };
        reading.policy.soft_timeout = LIMIT;
        reports(&cache(reading).await, Doing::Keeping, "NOPERM").await;
        let near = cache(options(&cluster)).await;
        let views = near.write_behind("views");
        views.put("42", "7".to_owned()).await.unwrap();
        tokio::select! {
            error = views.run(async |_: Vec<(_, Option<String>)>| Err(())) => panic!("{error}"),
            () = reports(&near, Doing::Storing, "the store has failed") => {}
        }
        let hasty = Options { heartbeat: Duration::from_millis(1), ..options(&cluster) };
        reports(&NearCache::connect(hasty).await.unwrap(), Doing::Subscribing, "refused").await;
    });
}
