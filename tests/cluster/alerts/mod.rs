//! Outages page, failovers do not, and health warns ahead: docs/alerts.yml on the metrics of real nodes.

mod outages;
mod prometheus;
mod site;
mod warnings;
