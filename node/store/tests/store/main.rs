//! Tests of the store of a drive.

mod at_rest;
mod compressed;
mod crash;
mod damaged_disk;
mod golden;
