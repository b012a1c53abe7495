//! Tests of the two programs.

mod config_check;
mod engine_and_node;
mod lab;
mod router_engines;
