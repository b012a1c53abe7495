//! Files as people have them, each with the values that it has to be read as.

use std::io::Cursor;
use std::path::Path;

use clap::Parser;
use serde_json::{Value, json};

use crate::{Omission, Options, Prefixes, Row, SessionId, Trace, read, stream, write};

const TEXT: &str = concat!(
    r#"{"timestamp":0,"input_length":1000,"output_length":5,"hash_ids":[0,1]}"#,
    "\n\n",
    r#"{"timestamp":7,"input_length":513,"output_length":1,"hash_ids":[0],"session_id":"a","turn":1,"think_ms":20}"#,
);

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: Options,
}

fn with(options: &str, text: impl AsRef<[u8]>) -> Result<Trace, String> {
    let options = Line::parse_from(["weft"].into_iter().chain(options.split_whitespace())).options;
    let mut entries = Vec::new();
    let bytes = Box::new(Cursor::new(text.as_ref().to_vec()));
    let summary = stream(Path::new("file"), bytes, &options, &mut |entry| entries.push(entry));
    let summary = summary.map_err(|error| format!("{error}: {:?}", std::error::Error::source(&error)))?;
    Ok(Trace { rows: entries.into_iter().map(|entry| entry.into_row(&summary)).collect(), summary })
}

fn rows(text: impl AsRef<[u8]>) -> Vec<Row> {
    with("", text).unwrap().rows
}

fn lines(records: impl IntoIterator<Item = Value>) -> String {
    records.into_iter().map(|record| format!("{record}\n")).collect()
}

fn common_blocks(one: &Row, other: &Row) -> usize {
    one.hash_ids.iter().zip(&other.hash_ids).take_while(|(one, other)| one == other).count()
}

fn rules() -> String {
    (0..400).map(|number| format!("Rule {number:04}. ")).collect()
}

#[test]
fn plain_and_compressed_files_read_alike() {
    let folder = tempfile::tempdir().unwrap();
    let plain = folder.path().join("t.jsonl");
    let packed = folder.path().join("t.jsonl.zst");
    std::fs::write(&plain, format!("\u{feff}{TEXT}")).unwrap();
    let expected = read(&plain, 512).unwrap().rows;
    assert_eq!((&expected[1].session_id, expected[1].think_ms), (&Some(SessionId::Text("a".to_owned())), 20));
    write(&packed, &expected).unwrap();
    assert!(std::fs::read(&packed).unwrap().starts_with(b"\x28\xb5"));
    assert_eq!(read(&packed, 512).unwrap().rows, expected);
    let gzip = std::process::Command::new("gzip").arg("-c").arg(&plain).output().unwrap().stdout;
    assert_eq!(rows(&gzip), expected);
    assert!(with("", &gzip[..gzip.len() - 9]).unwrap_err().contains("gzip data is damaged or incomplete"));
}

#[test]
fn the_same_requests_in_other_forms_are_the_same_rows() {
    let array = format!("[{}]", TEXT.replace("\n\n", ","));
    let pretty = serde_json::to_string_pretty(&serde_json::from_str::<Value>(&array).unwrap()).unwrap();
    let table = "Prompt\n\n Timestamp ;Input length;output-length;HASH_IDS;session id;turn;think_ms\r\n\
                 0,0;1.000,0;5;[0, 1];;;\r\n;;;;;;\r\n7;513;1; \"[0]\";a;1;20\r\nTotal;1513;6\r\n";
    let others = [
        format!(r#"{{"data": {array}, "meta": {{"page": 1}}}}"#),
        format!("{array}\n{}", "[]"),
        format!("```json\n// requests\n{}\n```", TEXT.replace("\n\n", ",\n")),
        TEXT.replace('{', "pod-1 | {").replace("\"turn\"", "\"cost\": NaN, \"turn\""),
        pretty.trim_matches(['[', ']']).replace("},", "}"),
        pretty,
        TEXT.replace("\"timestamp\":7", "\"TimeStamp\":\"7.0\"").replace("hash_ids", "hashIds"),
        table.to_owned(),
        table.replace(';', "\t").replace("[0, 1]", "[0 1]"),
        table.replace("\r\n", "\r").replace("\n\n", "\r"),
    ];
    for other in others {
        assert_eq!(with("", &other).map(|trace| trace.rows), Ok(rows(TEXT)), "{other}");
    }
    let utf_16: Vec<u8> = format!("\u{feff}{table}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(rows(utf_16), rows(TEXT));
}

#[test]
fn dates_are_read_in_their_usual_forms() {
    let at = 1_700_158_546_000;
    for (time, millis) in [
        ("2023-11-16 18:15:46.6800000", at + 680),
        ("2023-11-16T18:15:46Z", at),
        ("2023-11-16 18:15:46,680", at + 680),
        ("2023/11/16 18:15:46 UTC", at),
        ("2023-11-16T19:15:46.68+01:00", at + 680),
        ("2023-11-16 18:15:46+00", at),
        ("16.11.2023 18:15:46", at),
        ("16/11/23 18:15", at - 46_000),
        ("11/16/2023 6:15:46 PM", at),
        ("Nov 16, 2023, 6:15:46 PM", at),
        ("16 Nov 2023 18:15:46", at),
        ("Thu, 16 Nov 2023 18:15:46 GMT", at),
        ("[16/Nov/2023:11:15:46 -0700]", at),
        ("1700158546.68", at + 680),
        ("1700158546680000000", at + 680),
    ] {
        let trace = with("", json!({"time": time, "input_length": 1}).to_string());
        assert_eq!(trace.map(|trace| trace.rows[0].timestamp), Ok(millis), "{time}");
    }
    assert_eq!(rows("date,time,prompt_tokens\n2023-11-16,18:15:46,5")[0].timestamp, at);
    let midnight = rows("time,prompt_tokens\n23:59:59,5\n00:00:01,5");
    assert_eq!(midnight[1].timestamp - midnight[0].timestamp, 2000);
}

#[test]
fn times_have_the_unit_of_their_name_or_format() {
    let bailian = |at: f64| json!({"parent_chat_id": -1, "timestamp": at, "input_length": 32, "hash_ids": [0, 1]});
    let delta = |session: u32, seconds: u32| json!({"session_id": session, "delta_s": seconds, "input": "a"});
    for (options, text) in [
        ("", "Timestamp,Model,Request tokens,Response tokens\n5,GPT-4,9,1\n6,GPT-4,9,0\n95,GPT-4,9,1".to_owned()),
        ("", "arrived_at,num_prefill_tokens,num_decode_tokens\n0.5,9,1\n90.5,9,1".to_owned()),
        ("", "TIMESTAMP,ContextTokens,GeneratedTokens\n2023-11-16 18:15:00,9,1\n2023-11-16 18:16:30,9,1".to_owned()),
        ("", lines([bailian(0.25), bailian(90.25)])),
        ("", lines([delta(1, 0), delta(2, 90)])),
        ("", "time,prompt_tokens\n46100.5,9\n46100.501041667,9".to_owned()),
        ("", "Time (s);prompt_tokens\n0,5;9\n90,5;9".to_owned()),
        ("", "startTimeUs,prompt_tokens\n0,9\n90000000,9".to_owned()),
        ("", "ts,prompt_tokens\n0,9\n1700000000,9\n1700000090000,9".to_owned()),
        ("--time-unit min", "time,prompt_tokens\n0,9\n1.5,9".to_owned()),
        ("--column time=sent_s,input-tokens=n", "sent_s,n,time\n0,9,3\n90,9,3".to_owned()),
        ("--date-order month-first", "time,prompt_tokens\n01/02/2024 23:59,9\n01/03/2024 0:00:30,9".to_owned()),
    ] {
        let times = with(options, &text).map(|trace| trace.rows.iter().map(|row| row.timestamp).collect::<Vec<_>>());
        assert_eq!(times.map(|times| (times.len(), times[1] - times[0])), Ok((2, 90_000)), "{text}");
    }
}

#[test]
fn what_is_ambiguous_or_damaged_is_refused_with_the_remedy() {
    let seconds =
        lines((0..20).map(|at| json!({"timestamp": 1.5 * f64::from(at), "input_length": 9, "hash_ids": [1]})));
    for (text, remedy) in [
        ("time,prompt_tokens\n0,9\n18.5,9", "--time-unit s"),
        (&seconds, "--time-unit s"),
        ("time,prompt_tokens\n01/02/2024 10:00,9", "line 2: time is 01/02/2024 10:00, which may begin with the day"),
        ("time_s;prompt_tokens\n0;13.000", "--decimal comma"),
        ("time_s;prompt_tokens\n1.200;9\n2.400;1.234", "--decimal comma"),
        ("sent,prompt_tokens\n2024-01-31 10:00,9", "--column 'time=sent'"),
        ("time_s,prompt_tokens,input_length\n0,9,36", "--column input-tokens=NAME"),
        ("time_s,prompt_tokens,prompt_tokens\n0,9,36", "two columns are named prompt_tokens"),
        (
            "time_s,prompt_tokens\n0,9\n1,1,234\n2,1,234\n3,1,234",
            "3 of 4 rows cannot be read, the first in line 3: 3 cells",
        ),
        ("time_s,prompt\n0,\"a\n1,b\n2,c\n", "line 2: a quote is not closed"),
        (r#"{"timestamp":0,"input_length":2048,"hash_ids":[1,2]}"#, "--trace-block-tokens 1024"),
        (r#"{"timestamp":"noon","input_length":9}"#, "line 1: timestamp is \"noon\": expected a"),
        (r#"{"timestamp":0,"input_length":1.5}"#, "input_length is 1.5: expected a whole"),
        (r#"{"timestamp":0,"tok":9}"#, "--column input-tokens=NAME"),
        (r#"{"timestamp":{"0":0,"1":5},"input_length":{"0":9,"1":9}}"#, "orient='records'"),
        ("1,2,3\n4,5,6\n", "is neither JSON nor the header of a table"),
        ("PAR1", "Parquet"),
        ("INFO 12-24 00:13:02 [api_server.py:52] vLLM\n", "VLLM_LOGGING_LEVEL=DEBUG"),
    ] {
        let error = with("", text).unwrap_err();
        assert!(error.contains(remedy), "{text}: {error}");
    }
    assert_eq!(with("--decimal comma", "time_s;prompt_tokens\n0;13.000").unwrap().rows[0].input_length, 13_000);
    assert_eq!(rows("time_s,prompt_tokens\n0,\"13,000\"")[0].input_length, 13_000);
}

#[test]
fn odd_rows_are_counted_wherever_they_are() {
    let good =
        lines((0..50).map(|at| json!({"time": 1.8e9 + f64::from(at), "prompt_tokens": 9, "call_type": "acompletion"})));
    for (odd, reason) in [
        (r#"{"time": 1.8e9, "prompt_tokens": 0}"#, Omission::NoPrompt),
        (r#"{"time": 1.8e9, "messages": [{"role": "user", "content": "redacted-by-litellm"}]}"#, Omission::NoPrompt),
        (r#"{"time": 1.8e9, "prompt_tokens": 9, "status": "failure"}"#, Omission::Failed),
        (r#"{"time": 1.8e9, "prompt_tokens": 9, "response": {"status_code": 429}}"#, Omission::Failed),
        (r#"{"time": 1.8e9, "prompt_tokens": 9, "call_type": "aembedding"}"#, Omission::NoRequest),
        (
            r#"{"time": 1.8e9, "prompt_tokens": 9, "call_type": "acompletion", "cache_hit": "True"}"#,
            Omission::NoRequest,
        ),
        (r#"{"time": 1.8e9, "input": "a", "type": "SPAN"}"#, Omission::NoRequest),
        (r#"{"prompt_tokens": 9}"#, Omission::Unreadable),
        (r#"{"time": "0001-01-01T00:00:00Z", "prompt_tokens": 9}"#, Omission::Unreadable),
        (r#"{"time": 1800000200, "messa"#, Omission::Unreadable),
        (r#"{"time": 1800000200,"#, Omission::Unreadable),
    ] {
        for text in [format!("{odd}\n{good}"), format!("{good}{odd}")] {
            let Trace { rows, summary } = with("", text).unwrap();
            let left_out: Vec<_> = summary.left_out.iter().map(|it| (it.reason, it.rows)).collect();
            assert_eq!((rows.len(), left_out), (50, vec![(reason, 1)]), "{odd}");
        }
    }
}

#[test]
fn tools_and_system_prompts_count_in_all_apis_and_logs() {
    let rules = rules();
    let bodies: [&dyn Fn(Value) -> Value; 5] = [
        &|asked| json!({"tools": [{"type": "function", "function": {"name": "f", "description": rules}}], "messages": asked}),
        &|asked| json!({"tools": [{"name": "f", "description": rules}], "messages": asked}),
        &|asked| json!({"system": [{"type": "text", "text": rules}], "messages": asked}),
        &|asked| json!({"instructions": rules, "input": asked}),
        &|asked| json!({"prompt": format!("{rules}{asked}")}),
    ];
    let logs: [fn(Value) -> Value; 5] = [
        |body| body,
        |body| json!({"custom_id": "1", "url": "/v1/chat/completions", "body": body}),
        |body| json!({"custom_id": "1", "params": body}),
        |body| json!({"messages": "{}", "proxy_server_request": body.to_string()}),
        |body| json!({"type": "GENERATION", "input": body.to_string()}),
    ];
    for body in bodies {
        for log in logs {
            let text = lines(
                ["One? ", "Another? "].map(|word| log(body(json!([{"role": "user", "content": word.repeat(200)}])))),
            );
            let rows = rows(&text);
            assert!((16..=18).contains(&common_blocks(&rows[0], &rows[1])) && rows[0].hash_ids.len() > 19, "{text}");
        }
    }
}

#[test]
fn logged_lengths_count_and_placeholders_share_nothing() {
    for messages in
        [json!("{}"), json!(vec![json!({"role": "user", "content": "redacted-by-litellm"}); 500]), json!(rules())]
    {
        let trace = with("", lines([json!({"messages": messages, "prompt_tokens": 8000})])).unwrap();
        assert_eq!((trace.summary.prefixes, trace.rows[0].input_length), (Prefixes::Unknown, 8000));
    }
    for usage in [
        json!({"usage_details": {"input": 10, "input_cached_tokens": 90, "output": 7, "total": 107}}),
        json!({"response": {"usage": {"input_tokens": 10, "cache_read_input_tokens": 90, "output_tokens": 7}}}),
        json!({"usage.prompt_tokens": 100, "usage.completion_tokens": 7}),
        json!({"obj": {"text": "word ".repeat(100)}, "out": {"text": "Yes", "meta_info": {"prompt_tokens": 100, "completion_tokens": 7}}}),
    ] {
        let row = &rows(usage.to_string())[0];
        assert_eq!((row.input_length, row.output_length), (100, 7), "{usage}");
    }
    // Code has more tokens a byte than the rules in front of it.
    let turn = |code: usize, tokens: u32| json!({"prompt": rules() + &"x;".repeat(code), "prompt_tokens": tokens});
    let rows = rows(lines([turn(0, 1000), turn(2000, 3000), turn(2100, 3100)]));
    assert_eq!([common_blocks(&rows[0], &rows[1]), common_blocks(&rows[1], &rows[2])], [15, 45]);
}

#[test]
fn text_that_litellm_has_cut_out_counts() {
    let prompt = "Begin... (litellm_truncated skipped 25600 chars) ...end";
    assert_eq!(rows(json!({"prompt": prompt, "prompt_tokens": 6450}).to_string())[0].hash_ids.len(), 100);
}

#[test]
fn conversations_without_times_get_a_rate() {
    let said = |from: &str, value: &str| json!({"from": from, "value": value});
    let turns = [said("human", &rules()), said("gpt", "12345678"), said("human", "More."), said("gpt", "No.")];
    let trace = with("--rate 10", json!(vec![json!({"conversations": turns}); 50]).to_string()).unwrap();
    let rows = &trace.rows;
    assert_eq!((rows.len(), rows[0].output_length, common_blocks(&rows[0], &rows[1])), (100, 2, 17));
    assert!((9800..=9900).contains(&rows[98].timestamp) && trace.summary.times.contains("10 a second"));
}

#[test]
fn a_log_of_vllm_has_prompts_if_it_is_detailed() {
    let line = |second: u32, ids: Vec<u32>| {
        format!(
            "(APIServer pid=7) DEBUG 12-24 00:13:{second:02} [request_logger.py:52] Request cmpl-1 details: prompt: 'Say \
             prompt_token_ids: [1] [2]', prompt_token_ids: {ids:?}, prompt_embeds shape: None.\n"
        )
    };
    let rows = rows(format!("Starting\n{}Avg\n{}", line(2, (0..130).collect()), line(9, (0..70).collect())));
    let lengths: Vec<_> = rows.iter().map(|row| (row.input_length, row.hash_ids.len())).collect();
    assert_eq!(lengths, [(130, 2), (70, 1)]);
    assert_eq!((rows[1].timestamp - rows[0].timestamp, common_blocks(&rows[0], &rows[1])), (7000, 1));
}

#[test]
fn no_damaged_file_panics() {
    let table = "Time (s);prompt_tokens;hash_ids;date\n0,5;1.000,0;\"[0, 1]\";é\n";
    let log =
        r#"{"time":"16/11/2023 18:15:46+01:00","prompt_tokens":9,"body":{"messages":[{"role":"user","content":"é"}]}}"#;
    for text in [TEXT, table, log] {
        for at in 0..text.len() {
            for other in ["", "\"", "é", ":", "-", "\n", "99999999999"] {
                let damaged = [&text.as_bytes()[..at], other.as_bytes(), &text.as_bytes()[at + 1..]].concat();
                assert!(with("", damaged).iter().flat_map(|trace| &trace.rows).all(|row| row.input_length > 0));
            }
        }
    }
}

#[test]
fn stored_responses_are_followed_through_branches_and_other_instructions() {
    let turn = |id: &str, previous: Option<&str>, instructions: &str, tokens: Option<u32>| {
        json!({"request": {"instructions": instructions, "input": id.repeat(200), "previous_response_id": previous},
               "response": {"id": id, "usage": {"input_tokens": tokens, "output_tokens": 100}}})
    };
    let log = lines([
        turn("resp_a", None, &rules(), Some(1400)),
        turn("resp_b", Some("resp_a"), &rules(), Some(6400)),
        turn("resp_c", Some("resp_b"), &rules(), Some(12_800)),
        turn("resp_d", Some("resp_b"), &rules(), Some(12_800)),
        turn("resp_e", Some("resp_c"), "Other rules.", Some(13_000)),
        turn("resp_f", Some("resp_x"), &rules(), Some(13_000)),
        turn("resp_g", Some("resp_c"), &rules(), None),
    ]);
    let Trace { rows, summary } = with("", log).unwrap();
    let common: Vec<_> = rows.iter().map(|row| common_blocks(row, &rows[2])).collect();
    assert_eq!(common, [20, 100, 200, 100, 0, 16, 200]);
    assert_eq!(rows[6].input_length, 12_800 + 100 + 300);
    assert!(summary.notes.iter().any(|note| note.starts_with("1 requests have a previous_response_id")), "{summary:?}");
}

#[test]
fn sessions_without_text_append_compact_and_resume() {
    let log = "session,usage.prompt_tokens,usage.prompt_tokens_details.cached_tokens\n\
               a,640,0\nb,6400,0\na,6400,0\na,320,128\na,7040,6400\na,1280,640\na,7680,1280\n";
    let Trace { rows, summary } = with("", log).unwrap();
    let common: Vec<_> = rows.iter().map(|row| common_blocks(row, &rows[4])).collect();
    assert_eq!(common, [10, 0, 100, 2, 110, 10, 10]);
    assert_eq!(common_blocks(&rows[5], &rows[6]), 20);
    assert_eq!(summary.prefixes, Prefixes::Sessions);
    let single = with("", "session,prompt_tokens\na,640\nb,640\n").unwrap();
    assert_eq!(single.summary.prefixes, Prefixes::Unknown);
}

#[test]
fn salts_settings_and_documents_keep_prompts_apart() {
    for (name, one, other) in [
        ("cache_salt", json!("a"), json!("b")),
        ("extra_body", json!({"cache_salt": "a"}), json!({})),
        ("reasoning_effort", json!("low"), json!("high")),
        ("reasoning", json!({"effort": "low"}), json!({"effort": "high"})),
        ("documents", json!([{"text": "a"}]), json!([{"text": "b"}])),
    ] {
        let request = |value| json!({"messages": [{"role": "user", "content": rules()}], name: value});
        let rows = rows(lines([&one, &one, &other].map(request)));
        assert_eq!([1, 2].map(|at| common_blocks(&rows[0], &rows[at])), [17, 0], "{name}");
    }
    let log = lines(["a", "b"].map(|name| json!({"system": rules(), "tools": [{"name": name}], "prompt": "Hi"})));
    for (options, common) in [("", 17), ("--tools-first", 0)] {
        let rows = with(options, &log).unwrap().rows;
        assert_eq!(common_blocks(&rows[0], &rows[1]), common, "{options}");
    }
}
