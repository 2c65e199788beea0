//! A cluster as an operator meets it: three real processes on a real disk.

#[path = "../authority/mod.rs"]
mod authority;
mod blocking;
mod commands;
mod disks;
mod failover;
mod forming;
mod growing;
mod health;
mod identity;
mod invalidations;
mod large;
mod migrations;
mod near_cache;
mod near_cache_events;
mod near_cache_faults;
mod near_cache_loading;
mod near_cache_many;
mod near_cache_reads;
mod near_cache_stores;
mod nodes;
mod notifications;
mod pubsub;
mod reads;
mod regions;
mod replicas;
mod restart;
mod scripts;
mod strangers;
mod tls;
mod tracking;
mod upgrade;
mod users;
mod writer;
