//! `weft metadata backup|restore|recover`: saves the group's state, and creates a new group after the old one is lost.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde_json::json;
use weft_metadata::{Config, RecoveryError, StateSummary, StoreError};
use weft_metadata_proto::v1::BackupPiece;
use weft_service::config;
use weft_transport::Subscription;

use super::status::{all_failed, answering, ask};
use crate::cluster::{Cluster, OperatorArgs};
use crate::fault::Fault;

/// Longest wait for a member to start a backup.
const DEADLINE: Duration = Duration::from_secs(5);

/// Longest wait for the next piece of a backup.
const PIECE_WITHIN: Duration = Duration::from_secs(30);

/// Arguments of `weft metadata backup`.
#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// File to write. It must not exist yet, and only its owner can read it. `-`: standard output, which has a whole
    /// backup only if the command succeeds.
    file: PathBuf,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Arguments of `weft metadata restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The backup file; with --stage, also `-` for standard input.
    file: PathBuf,
    /// Only put the backup into this data directory of a running member, for its next start. Do so at every member, and then
    /// restart all of them.
    #[arg(long, value_name = "DATA", conflicts_with_all = ["config", "sets"])]
    stage: Option<PathBuf>,
    #[command(flatten)]
    member: MemberArgs,
}

/// Arguments of `weft metadata recover`.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// Confirm that the other members are given up: what only they had is lost, and none of them may ever start again
    /// with its data directory.
    #[arg(long)]
    force_single: bool,
    #[command(flatten)]
    member: MemberArgs,
}

/// The configuration of the stopped member.
#[derive(Debug, clap::Args)]
struct MemberArgs {
    /// Configuration file of the member (TOML).
    #[arg(long, short)]
    config: Option<PathBuf>,
    /// Override one setting of file and environment.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    sets: Vec<String>,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

impl MemberArgs {
    fn load(&self) -> anyhow::Result<Config> {
        Ok(config::load(self.config.as_deref(), &self.sets)?.config)
    }
}

/// Writes a backup to a temporary file, checks it, and then renames the file.
pub(crate) async fn backup(args: &BackupArgs) -> anyhow::Result<()> {
    if args.file == Path::new("-") {
        return to_stdout(&args.operator).await;
    }
    let shown = args.file.display();
    if args.file.exists() {
        return Err(Fault::Usage(format!("{shown} exists already: a backup never overwrites a file")).into());
    }
    let folder = args.file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if !folder.is_dir() {
        return Err(Fault::Usage(format!("cannot write {shown}: there is no folder {}", folder.display())).into());
    }
    let mut partial = args.file.clone().into_os_string();
    partial.push(".partial");
    let partial = PathBuf::from(partial);
    let bytes = args.operator.with(async |cluster| save(fetch(cluster).await?, &partial).await).await?;
    let checking = partial.clone();
    let held = tokio::task::spawn_blocking(move || weft_metadata::check_backup(&checking)).await?.map_err(fault)?;
    std::fs::rename(&partial, &args.file).with_context(|| format!("cannot rename the backup to {shown}"))?;
    File::open(folder)?.sync_all()?;
    let json = json!({ "file": shown.to_string(), "bytes": bytes, "index": held.index, "blocks": held.blocks });
    args.operator.print(&json, &format!("{shown}: {bytes} bytes, the state as of log index {}", held.index));
    Ok(())
}

/// Writes a backup to standard output, and verifies it on the way.
async fn to_stdout(operator: &OperatorArgs) -> anyhow::Result<()> {
    if io::stdout().is_terminal() {
        return Err(Fault::Usage(
            "a terminal would garble the backup: add `> FILE`, and leave out kubectl's -t".to_owned(),
        )
        .into());
    }
    let (copy, mut to_verify) = io::pipe()?;
    let verifying = tokio::task::spawn_blocking(|| weft_metadata::verify_backup(Path::new("the output"), copy));
    operator
        .with(async |cluster| {
            let mut pieces = fetch(cluster).await?;
            while let Some(piece) = next(&mut pieces).await? {
                io::stdout().write_all(&piece.0).context("cannot write the backup")?;
                // The other end has found a fault, which it reports below.
                if to_verify.write_all(&piece.0).is_err() {
                    break;
                }
            }
            io::stdout().flush().context("cannot write the backup")
        })
        .await?;
    drop(to_verify);
    eprintln!("the state as of log index {}", verifying.await??);
    Ok(())
}

async fn next(pieces: &mut Subscription<BackupPiece>) -> anyhow::Result<Option<BackupPiece>> {
    let silent = || format!("the member has sent nothing for {PIECE_WITHIN:?}: run the command again");
    Ok(tokio::time::timeout(PIECE_WITHIN, pieces.next()).await.with_context(silent)??)
}

/// Fetches a backup from the member with the newest state that provides one: a member that was removed from the group
/// and still runs has an old state.
async fn fetch(cluster: &Cluster) -> anyhow::Result<Subscription<BackupPiece>> {
    let mut errors = Vec::new();
    for member in answering(&ask(cluster).await?) {
        match cluster.client.backup(member, DEADLINE).await {
            Ok(pieces) => return Ok(pieces),
            Err(error) => errors.push(error),
        }
    }
    Err(all_failed("gives a backup", errors))
}

/// Writes the pieces to a file, and returns the number of bytes.
async fn save(mut pieces: Subscription<BackupPiece>, file: &Path) -> anyhow::Result<u64> {
    let cannot = || format!("cannot write {}", file.display());
    // Remove the rest of a failed backup, or a file that another user created and could go on reading.
    let _ = std::fs::remove_file(file);
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    let mut out = opened.with_context(cannot)?;
    let mut bytes = 0;
    while let Some(piece) = next(&mut pieces).await? {
        out.write_all(&piece.0).with_context(cannot)?;
        bytes += piece.0.len() as u64;
    }
    out.sync_all().with_context(cannot)?;
    Ok(bytes)
}

/// Creates the first member of a new group from a backup.
pub(crate) fn restore(args: &RestoreArgs) -> anyhow::Result<()> {
    if let Some(data) = &args.stage {
        return stage(&args.file, data, args.member.json);
    }
    let config = args.member.load()?;
    let revived = weft_metadata::restore(&config, &args.file).map_err(fault)?;
    print_result(&config, &revived, args.member.json);
    Ok(())
}

fn stage(file: &Path, data: &Path, json: bool) -> anyhow::Result<()> {
    let staged = if file == Path::new("-") {
        weft_metadata::stage_restore(data, Path::new("standard input (kubectl exec needs -i)"), io::stdin())
    } else {
        let opened =
            File::open(file).map_err(|error| Fault::Usage(format!("cannot read {}: {error}", file.display())))?;
        weft_metadata::stage_restore(data, file, opened)
    };
    let index = staged.map_err(fault)?;
    match json {
        true => println!("{:#}", json!({ "index": index })),
        false => {
            println!("staged the state as of log index {index}. Next: do so at every member, and restart all of them.")
        }
    }
    Ok(())
}

/// Creates the first member of a new group from the data of a stopped member.
pub(crate) fn recover(args: &RecoverArgs) -> anyhow::Result<()> {
    let config = args.member.load()?;
    if !args.force_single {
        return Err(Fault::Usage(format!(
            "this creates a new group with member {} only, from the data in {}. Data that only other members had is \
             lost. Stop all members, make sure that a majority is permanently lost, run this at the member with the \
             longest log, and pass --force-single",
            config.member,
            config.data.display()
        ))
        .into());
    }
    let revived = weft_metadata::recover(&config).map_err(fault)?;
    print_result(&config, &revived, args.member.json);
    Ok(())
}

fn print_result(config: &Config, revived: &StateSummary, json: bool) {
    let before = revived.before.as_ref().map(|before| before.display().to_string());
    if json {
        println!("{:#}", json!({ "member": config.member, "index": revived.index, "before": before }));
        return;
    }
    println!("member {} is now a group of one, with the state as of log index {}.", config.member, revived.index);
    if let Some(before) = before {
        println!("Its previous files are in {before}; delete them when the new group works.");
    }
    println!("Next: start it. Nodes connect and report to it automatically.");
    for (id, addr) in revived.members.iter().filter(|(id, _)| *id != config.member) {
        println!("Then: start member {id} with an EMPTY data directory, and `weft metadata add {id} {addr}`.");
    }
}

/// Tells errors of files, after which nothing was done, from others: busy means that the member runs. Any other I/O error
/// may have occurred halfway.
fn fault(error: RecoveryError) -> anyhow::Error {
    match &error {
        RecoveryError::Store(StoreError::Io { source, .. }) if source.kind() != ErrorKind::ResourceBusy => error.into(),
        _ => Fault::File(error.into()).into(),
    }
}

#[cfg(test)]
mod tests {
    use weft_service::exit;

    use super::*;
    use crate::fault::exit_code;

    #[test]
    fn a_running_member_has_another_exit_code_than_a_failing_disk() {
        let code = |kind: ErrorKind| {
            let store = StoreError::Io { operation: "open", file: "data".to_owned(), source: kind.into() };
            exit_code(&fault(RecoveryError::Store(store)))
        };
        assert_eq!([ErrorKind::ResourceBusy, ErrorKind::StorageFull].map(code), [exit::USAGE, exit::UNAVAILABLE]);
        let no_backup = weft_metadata::check_backup(Path::new("/dev/null")).unwrap_err();
        assert_eq!(exit_code(&fault(no_backup)), exit::USAGE);
    }
}
