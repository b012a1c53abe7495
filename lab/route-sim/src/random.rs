//! Random fleets with random traffic. A rule that is good on a fixed grid may have been fitted to it.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_engine_model::{Gpu, Model};

use crate::{Engine, Setup, Traffic};

/// Models, with the kind and the number of GPUs that an engine has for them.
const ENGINES: [(&str, &str, u32); 7] = [
    ("llama-3.1-8b", "l4", 1),
    ("llama-3.1-8b", "l40s", 1),
    ("llama-3.1-8b", "a100", 1),
    ("llama-3.1-8b", "h100", 1),
    ("qwen3-32b", "a100", 2),
    ("qwen3-32b", "h200", 1),
    ("llama-3.1-70b", "h100", 4),
];
/// Most fleets are far from full most of the time.
const LOADS: [f64; 8] = [0.03, 0.06, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0];

/// A fleet, and what it is sent.
#[derive(Clone, PartialEq, Debug)]
pub struct RandomFleet {
    /// Name in reports, which begins with its number.
    pub name: String,
    /// Its engines and routers.
    pub setup: Setup,
    /// One of [`Traffic::ALL`], with each length and time between a third and twice as long.
    pub traffic: Traffic,
    /// Share of what the fleet can serve in theory.
    pub load: f64,
}

impl RandomFleet {
    /// The same number always gives the same one.
    #[must_use]
    pub fn numbered(number: u64) -> Self {
        let dice = &mut ChaCha8Rng::seed_from_u64(number);
        let (model, gpu, gpus) = one_of(&ENGINES, dice);
        let preset = Model::named(model).zip(Gpu::named(gpu)).expect("they have presets");
        let mut engine = Engine::of(preset.0, preset.1, gpus);
        let has_few_places = dice.random_bool(0.2);
        if has_few_places {
            engine.requests = one_of(&[16, 32, 64], dice);
        }
        let reports = dice.random_bool(0.4);
        let setup = Setup {
            replicas: one_of(&[2, 3, 4, 6, 8, 12], dice),
            engine,
            reports,
            tells_memory: reports || dice.random_bool(0.7),
            routers: if dice.random_bool(0.15) { 2 } else { 1 },
            unstreamed: if dice.random_bool(0.2) { 1.0 } else { 0.0 },
            rate_error: None,
            ..Setup::default()
        };
        let traffic = traffic_for(&engine, dice);
        let load = one_of(&LOADS, dice);
        let setup = if reports && dice.random_bool(0.5) { setup.with_nodes() } else { setup };
        let traits = [
            (setup.host.is_some(), ", nodes".to_owned()),
            (has_few_places, format!(", {} places", engine.requests)),
            (setup.routers > 1, ", 2 routers".to_owned()),
            (!setup.reports, ", alone".to_owned()),
            (!setup.tells_memory, ", memory unknown".to_owned()),
            (setup.unstreamed > 0.0, ", not streamed".to_owned()),
        ];
        let traits: String = traits.into_iter().filter_map(|(has, words)| has.then_some(words)).collect();
        let name = format!("#{number} {} x {gpus} {gpu}, {model}{traits}", setup.replicas);
        Self { name, setup, traffic, load }
    }
}

/// Traffic whose common prefixes leave room for sessions to grow at this engine.
fn traffic_for(engine: &Engine, dice: &mut ChaCha8Rng) -> Traffic {
    loop {
        let like = one_of(&Traffic::ALL, dice);
        let mut varied = |usual: f64| usual * 2_f64.powf(dice.random_range(-1.5..1.0));
        let traffic = Traffic {
            system_tokens: varied(like.system_tokens.into()) as u32,
            document: like.document.map(|(tokens, uses)| (varied(tokens.into()) as u32, varied(uses.into()) as u32)),
            user_tokens: varied(like.user_tokens),
            answer_tokens: varied(like.answer_tokens),
            think_s: varied(like.think_s),
            ..like
        };
        let common_tokens = traffic.system_tokens + traffic.document.map_or(0, |(tokens, _)| tokens);
        if u64::from(common_tokens) < engine.device_tokens / 3 {
            return traffic;
        }
    }
}

fn one_of<T: Copy>(all: &[T], dice: &mut ChaCha8Rng) -> T {
    *all.choose(dice).expect("no list is empty")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without requests, there would be no times to compare.
    #[test]
    fn each_has_requests_that_fit_its_engines() {
        for number in 0..300 {
            let RandomFleet { name, setup, traffic, .. } = RandomFleet::numbered(number);
            let span_s = 200.0 / traffic.capacity(&setup.engine) / setup.replicas as f64;
            assert!(traffic.workload(&setup, 1.0, span_s, 0).requests.len() > 10, "{name}: {traffic:?}");
        }
    }
}
