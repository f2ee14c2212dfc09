//! Metrics, health probes and traces of nodes and agents.
//!
//! * [`monitoring`]: the HTTP endpoints `/metrics`, `/livez` and `/readyz`.
//! * [`agent_metrics`]: an agent's Prometheus metrics. A node keeps its own.
//! * [`traces`]: an OpenTelemetry trace for each recovery.

pub mod agent_metrics;
pub mod monitoring;
pub mod traces;
