//! The server as a client meets it: a real process, real sockets, one node.
//!
//! What a client can do wrong (and must not break), what it may rely on, and that a tracking client is never left
//! with a stale value. The commands themselves are in the golden scripts.

mod appendonly;
mod backups;
mod bad_disk;
mod blocking;
mod collection_memory;
mod configuration;
mod console;
#[path = "../cluster/count_cases.rs"]
mod count_cases;
mod counts;
mod databases;
#[path = "../cluster/document_filter_cases.rs"]
mod document_filter_cases;
mod documents_filters;
mod failed_saves;
mod figures;
mod first_requests;
mod full_cache;
#[path = "../cluster/full_cache_cases.rs"]
mod full_cache_cases;
#[path = "../cluster/full_cache_client.rs"]
mod full_cache_client;
mod help;
#[path = "../cluster/import_cases.rs"]
mod import_cases;
mod import_command;
mod input;
mod limits;
mod metrics;
mod migrating;
#[path = "../cluster/moment_cases.rs"]
mod moment_cases;
mod moments;
mod notifications;
#[path = "../cluster/operator_cases.rs"]
mod operator_cases;
mod parking;
#[path = "../cluster/parking_cases.rs"]
mod parking_cases;
#[path = "../cluster/pipeline_cases.rs"]
mod pipeline_cases;
mod pubsub;
mod redis_files;
mod renames;
#[path = "../cluster/request_cases.rs"]
mod request_cases;
mod saving;
mod script;
mod scripts;
mod shrinking;
mod signals;
mod supervision;
mod tls;
mod tools;
mod tracking;
mod transactions;
mod unix_socket;
mod users;

use slotcast_testkit::node;
