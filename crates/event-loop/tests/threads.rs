//! A loop on real threads.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::channel;
use std::sync::{Arc, Barrier};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use slotcast_event_loop::class::Class;
use slotcast_event_loop::{EventLoop, Options, poll_behind_clients};
use tokio::task::yield_now;
use tokio::time::sleep;

const PATIENCE: Duration = Duration::from_secs(30);

fn start(threads: usize) -> EventLoop {
    EventLoop::start(Options { threads, stack: 1 << 20, is_always_wide: Box::new(|| true) }).unwrap()
}

fn result<T: Send + 'static>(
    on: &EventLoop,
    class: Class,
    task: impl Future<Output = T> + Send + 'static,
) -> T {
    let (tell, told) = channel();
    on.task(class, async move { tell.send(task.await).unwrap() }).detach();
    told.recv_timeout(PATIENCE).expect("the task ends")
}

#[test]
fn timers_and_all_classes_go_on_beside_blocked_tasks_also_after_a_rest() {
    const BLOCKED: usize = 20;
    let event_loop = start(1);
    for round in 1..=2 {
        let gate = Arc::new(Barrier::new(BLOCKED + 1));
        for class in [Class::Client, Class::Apply].repeat(BLOCKED / 2) {
            let gate = gate.clone();
            event_loop.task(class, async move { _ = gate.wait() }).detach();
        }
        for class in [Class::Raft, Class::Control, Class::Apply, Class::Client, Class::Batch] {
            result(&event_loop, class, async { sleep(Duration::from_millis(1)).await });
        }
        assert!(event_loop.figures().stalls >= round * BLOCKED as u64);
        gate.wait();
        // Long enough for the watchdog to rest.
        thread::sleep(Duration::from_millis(300));
    }
}

#[test]
fn clients_that_compute_get_few_threads() {
    if slotcast_base::platform::thread_id().is_none() {
        println!("SKIPPED clients that compute: this system does not tell them from clients that wait");
        return;
    }
    let event_loop = start(1);
    let stop = Arc::new(AtomicBool::new(false));
    let begun = Arc::new(AtomicUsize::new(0));
    let clients = [(); 40].map(|()| {
        let stop = stop.clone();
        let begun = begun.clone();
        event_loop.task(Class::Client, async move {
            begun.fetch_add(1, SeqCst);
            while !stop.load(SeqCst) {
                std::hint::spin_loop();
            }
        })
    });
    result(&event_loop, Class::Apply, async { sleep(Duration::from_millis(300)).await });
    let at_once = begun.load(SeqCst);
    stop.store(true, SeqCst);
    // Two, unless a thread was seen just as it waited for something else.
    assert!(at_once < 6, "{at_once}");
    clients.into_iter().for_each(|client| result(&event_loop, Class::Batch, client));
}

#[test]
fn a_task_that_always_has_input_lets_others_run() {
    let (event_loop, stop) = (start(1), Arc::new(AtomicBool::new(false)));
    let stopped = stop.clone();
    let greedy = event_loop.task(Class::Raft, async move {
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        while !stopped.load(SeqCst) {
            sender.send(()).unwrap();
            receiver.recv().await;
        }
    });
    result(&event_loop, Class::Batch, async move {
        sleep(Duration::from_millis(1)).await;
        assert!(!greedy.is_finished());
        stop.store(true, SeqCst);
        greedy.await;
    });
}

#[test]
fn clients_are_served_while_replication_waits_for_its_disk() {
    let (event_loop, disk) = (start(1), Arc::new(Barrier::new(3)));
    for class in [Class::Control, Class::Raft] {
        let disk = disk.clone();
        event_loop.task(class, async move { _ = disk.wait() }).detach();
    }
    let behind = event_loop.task(Class::Control, async {});
    result(&event_loop, Class::Client, async { sleep(Duration::from_millis(1)).await });
    assert!(!behind.is_finished());
    disk.wait();
    result(&event_loop, Class::Client, behind);
}

#[test]
fn control_tasks_never_overlap_and_no_wake_up_is_lost() {
    const TURNS: usize = 500;
    let (event_loop, count) = (start(4), Arc::new(AtomicUsize::new(0)));
    let counting = || {
        let (event_loop, count) = (event_loop.clone(), count.clone());
        async move {
            for _ in 0..TURNS {
                let before = count.load(SeqCst);
                thread::sleep(Duration::from_micros(10));
                count.store(before + 1, SeqCst);
                event_loop.task(Class::Client, yield_now()).await;
            }
        }
    };
    let own = [(); 4].map(|()| event_loop.task(Class::Control, counting()));
    own.into_iter().for_each(|task| result(&event_loop, Class::Batch, task));
    assert_eq!(count.load(SeqCst), 4 * TURNS);
}

#[test]
fn a_client_goes_behind_the_others_only_if_enough_are_ready() {
    let event_loop = start(1);
    let has_passed = |least| {
        let mut polls = 0;
        std::future::poll_fn(move |task| {
            polls += 1;
            if polls > 1 { Poll::Ready(true) } else { poll_behind_clients(least, task).map(|()| false) }
        })
    };
    assert!(result(&event_loop, Class::Client, has_passed(0)));
    assert!(!result(&event_loop, Class::Client, has_passed(1)));
}
