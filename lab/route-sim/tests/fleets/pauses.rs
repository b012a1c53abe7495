//! Agents that wait for tools while others need the memory.

#![expect(clippy::unwrap_used, reason = "a panic shows where a test failed")]

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_route_sim::{Choice, Host, Request, Rule, Run, Setup, Turn, View, Workload, rule, simulate};

const BLOCK: u32 = 64;

/// weft's policy, without its hints about pausing sessions.
struct Silent(Box<dyn Rule>);

impl Rule for Silent {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        self.0.route(view, dice)
    }
    fn first_token(&mut self, now_s: f64, number: usize) {
        self.0.first_token(now_s, number);
    }
    fn generated(&mut self, now_s: f64, number: usize, tokens: u32) {
        self.0.generated(now_s, number, tokens);
    }
    fn ended(&mut self, now_s: f64, number: usize, tokens: u32) {
        self.0.ended(now_s, number, tokens);
    }
    fn expects_next(&mut self, _: f64, _: &Request) -> bool {
        false
    }
}

/// Agents whose tools take `tool_s` on average, and single prompts that need the memory meanwhile.
fn workload(agents: u64, turns: u32, tool_s: f64, singles_per_s: f64, span_s: f64) -> Workload {
    let mut dice = ChaCha8Rng::seed_from_u64(1);
    let mut all = Vec::new();
    for agent in 0..agents {
        let begin = dice.random_range(0.0..span_s / 2.0);
        for turn in 0..turns {
            let input_tokens = 8_000 + turn * 1_500;
            let tool = -tool_s * (1.0 - dice.random::<f64>()).ln();
            all.push((
                begin,
                turn,
                Turn {
                    after_s: if turn == 0 { begin } else { tool },
                    session: Some(agent),
                    input_tokens,
                    output_tokens: 100,
                    calls_tool: turn + 1 < turns,
                    blocks: (0..u64::from(input_tokens / BLOCK)).map(|block| agent << 20 | block).collect(),
                },
            ));
        }
    }
    let mut at = 0.0;
    let mut number = 1 << 20;
    while at < span_s {
        at += -(1.0 - dice.random::<f64>()).ln() / singles_per_s;
        number += 1;
        all.push((
            at,
            0,
            Turn {
                after_s: at,
                session: None,
                input_tokens: 6_000,
                output_tokens: 100,
                calls_tool: false,
                blocks: (0..u64::from(6_000 / BLOCK)).map(|block| number << 20 | block).collect(),
            },
        ));
    }
    all.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
    Workload::new(all.into_iter().map(|(_, _, turn)| turn), BLOCK)
}

fn run(setup: &Setup, workload: &Workload, hints: bool) -> Run {
    let weft = rule("weft", setup, workload).unwrap();
    let mut rule = if hints { weft } else { Box::new(Silent(weft)) };
    simulate(setup, workload, &mut *rule, 1).unwrap()
}

/// 95th percentile of the times to first token, of prompts that bring the result of a tool and of all.
fn late_s(run: &Run) -> [f64; 2] {
    [run.after_tool_quantile_s(0.95), run.quantile_s(0.95)]
}

#[test]
fn an_agents_context_is_still_there_when_its_tool_comes_back() {
    let setup = Setup { replicas: 4, host: Some(Host { tokens: 400_000, bytes_per_s: 20e9 }), ..Setup::default() };
    let workload = workload(40, 10, 200.0, 3.0, 900.0);
    let without = run(&setup, &workload, false);
    let with = run(&setup, &workload, true);
    let [[after_tool, all], [after_tool_without, all_without]] = [&with, &without].map(late_s);
    assert!(after_tool < 0.6 * after_tool_without, "{after_tool} s, without hints {after_tool_without} s");
    assert!(all <= all_without, "{all} s, without hints {all_without} s");
}
