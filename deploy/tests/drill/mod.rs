//! Tests of drills, without a cluster.

mod game_days;
mod reports;
mod trends;
