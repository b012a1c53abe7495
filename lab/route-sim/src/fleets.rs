//! Fleets to compare rules on: small and large ones, with engines that join, leave, are not equally fast, have nodes, or do
//! not report their caches. Their routers are not told how fast they are.

use weft_engine_model::{Gpu, Model};

use crate::{Engine, Part, Setup};

/// When engines join or leave a fleet, in seconds.
const CHANGE_S: f64 = 20.0;

/// All fleets, by their names in reports.
#[must_use]
pub fn fleets() -> Vec<(&'static str, Setup)> {
    let engine = |model, gpu, gpus| {
        let model = Model::named(model).expect("it has a preset");
        Engine::of(model, Gpu::named(gpu).expect("it has a preset"), gpus)
    };
    let small = engine("llama-3.1-8b", "l4", 1);
    let large = engine("llama-3.1-8b", "h100", 1);
    let of = |replicas, engine| Setup { replicas, engine, rate_error: None, ..Setup::default() };
    let part = |from_s, until_s| Some(Part { replicas: 1, from_s, until_s });
    vec![
        ("2 L4, not streamed", Setup { unstreamed: 1.0, ..of(2, small) }),
        ("3 L4", of(3, small)),
        ("3 L4, one joins", Setup { part: part(CHANGE_S, f64::INFINITY), ..of(3, small) }),
        ("4 L4, one leaves", Setup { part: part(0.0, CHANGE_S), ..of(4, small) }),
        ("3 L4, speeds 0.5 1 1.5", Setup { factors: &[0.5, 1.0, 1.5], ..of(3, small) }),
        ("4 L4, 32 places each", of(4, Engine { requests: 32, ..small })),
        ("64 L4", of(64, small)),
        ("8 H100", of(8, large)),
        ("8 H100, 3 routers", Setup { routers: 3, ..of(8, large) }),
        ("16 x 4 H100, 70B", of(16, engine("llama-3.1-70b", "h100", 4))),
        ("3 L4, nodes", of(3, small).with_nodes()),
        ("8 H100, nodes", of(8, large).with_nodes()),
        ("3 L4, router alone", Setup { reports: false, ..of(3, small) }),
        ("3 L4, memory unknown", Setup { reports: false, tells_memory: false, ..of(3, small) }),
        ("16 H100, 2 routers alone", Setup { reports: false, routers: 2, ..of(16, large) }),
    ]
}
