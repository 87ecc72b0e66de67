//! `quorate data …` and the etcdutl command line, which work on files and need no cluster.
//!
//! ```text
//! quorate snapshot restore FILE …     quorate data restore FILE …     etcdutl snapshot restore FILE …
//! quorate snapshot status FILE        quorate data status FILE        etcdutl snapshot status FILE
//! quorate snapshot hashkv FILE        quorate data hashkv FILE        etcdutl hashkv FILE
//! ```
//!
//! The flags of `restore` are those that the member will be started with, and are checked in the
//! same way.

use super::archive::RestoreFlags;
use super::options::{Global, parse};
use super::outcome::{Done, Failure};
use super::print::{Format, counted, draw_table};
use super::rescue::RescueOptions;
use super::restore_revision::{Asked, Chosen};
use super::{terminal, usage};
use clap::{Args, CommandFactory, Parser, Subcommand};
use quorate_archive::revisions::{REVISION_MAX, provisional};
use quorate_base::config::{
    self, BucketUrl, Config, ETCD_API_VERSION, ETCD_VERSION, QUORATE_VERSION, Start,
};
use quorate_base::env::{Env, private};
use quorate_base::tls::KeptRevocations;
use quorate_base::types::HexId;
use quorate_directory::data_dir::is_etcds;
use quorate_directory::from_etcd::EtcdDataDir;
use quorate_directory::restore::{
    Made, Restore, hash_kv, inspect, is_written_by_etcd, make_with_bump, restore_with_bump,
};
use quorate_etcd_files::{EtcdError, HashKv, Imported};
use quorate_store::backup::Report;
use quorate_store::backup::Summary;
use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Works on backups and on the files of a stopped member.
#[derive(Parser)]
#[command(name = "quorate snapshot", arg_required_else_help = true)]
struct DataOptions {
    /// Accepted because scripts often pass the cluster flags to every command.
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: DataCommand,
}

#[derive(Subcommand)]
enum DataCommand {
    // Scripts may use these abbreviations, which would otherwise match `rescue` too.
    #[command(aliases = ["r", "re", "res"])]
    Restore(Box<RestoreOptions>),
    Status(StatusOptions),
    Hashkv(HashKvOptions),
    Rescue(RescueOptions),
}

/// The etcdutl commands that work on backups.
#[derive(Parser)]
#[command(name = "etcdutl", arg_required_else_help = true)]
struct EtcdutlOptions {
    /// Output format: simple, fields, json or table.
    #[arg(long, short = 'w', global = true, default_value = "simple")]
    write_out: String,
    #[command(subcommand)]
    command: EtcdutlCommand,
}

#[derive(Subcommand)]
enum EtcdutlCommand {
    /// Manages backups.
    Snapshot {
        #[command(subcommand)]
        command: DataCommand,
    },
    Hashkv(HashKvOptions),
    /// Prints the version.
    Version,
}

/// Creates the data directory for a member of a new cluster from a backup.
#[derive(Args)]
struct RestoreOptions {
    /// A Quorate or etcd backup written by `snapshot save`, the data directory of a stopped etcd, or an archive such as
    /// s3://BUCKET/PREFIX.
    file: PathBuf,
    /// Name of this member.
    #[arg(long, default_value = "default")]
    name: String,
    /// The directory to create [default: NAME.etcd].
    #[arg(long, default_value = "", hide_default_value = true)]
    data_dir: String,
    /// All members of the new cluster, as name=URL.
    #[arg(long, default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// Token that distinguishes clusters with the same URLs.
    #[arg(long, default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// This member's peer URLs.
    #[arg(long, default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Ignore the SHA-256 at the end of the backup. Damage to a backup in etcd's format can then go unnoticed.
    #[arg(long)]
    skip_hash_check: bool,
    /// The least amount to add to the latest revision. The cluster continues at the clock if that is higher, and earlier
    /// revisions count as compacted. A Quorate backup or archive does that without this flag too. Files that etcd wrote
    /// need it, and so does any snapshot under the names etcdutl and etcdctl.
    #[arg(long, value_parser = clap::value_parser!(i64).range(0..1 << 40))]
    bump_revision: Option<i64>,
    /// Mark all earlier revisions as compacted (required if --bump-revision > 0, disallowed
    /// otherwise).
    #[arg(long)]
    mark_compacted: bool,
    /// Continue above this revision, and mark all earlier ones as compacted. It overrides --bump-revision. A restore
    /// prints it for the other members.
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..REVISION_MAX))]
    continue_at: Option<i64>,
    /// Keep the backup's revisions and history. That is only safe for a copy to look at, or if the old cluster had no
    /// writes after the backup.
    #[arg(long, conflicts_with_all = ["bump_revision", "continue_at", "archive_url"])]
    keep_revisions: bool,
    /// For a snapshot file: the cluster's archive, which knows the revisions that clients have seen [default:
    /// QUORATE_ARCHIVE, unless another flag chooses the revision].
    #[arg(long = "archive", value_name = "URL")]
    archive_url: Option<BucketUrl>,
    /// WAL directory of the stopped etcd, if it is outside its data directory.
    #[arg(long, default_value = "", hide_default_value = true)]
    wal_dir: String,
    /// Continue even if etcd's data directory has v2 API keys. They are not restored.
    #[arg(long)]
    leave_v2_keys: bool,
    /// Confirm that the cluster had no authentication, if the backup comes from a rescue that couldn't tell.
    #[arg(long)]
    without_auth: bool,
    #[command(flatten)]
    archive: RestoreFlags,
}

/// Verifies a backup and summarizes its contents.
#[derive(Args)]
struct StatusOptions {
    file: PathBuf,
}

/// Prints the hash of a backup's keys and their history, like `endpoint hashkv` for a member.
#[derive(Args)]
struct HashKvOptions {
    /// A backup in etcd's format.
    file: PathBuf,
    /// Maximum revision to hash [default: the latest].
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    rev: i64,
}

/// Adds `snapshot restore`, `rescue`, `status` and `hashkv` to the command, for man pages and completions.
pub(super) fn described(snapshot: clap::Command) -> clap::Command {
    let command = |name| {
        DataCommand::augment_subcommands(clap::Command::new("data"))
            .find_subcommand(name)
            .cloned()
            .unwrap_or_default()
    };
    snapshot
        .mut_subcommand("restore", |_| command("restore"))
        .mut_subcommand("status", |_| command("status"))
        .mut_subcommand("hashkv", |_| command("hashkv"))
        .mut_subcommand("rescue", |_| command("rescue"))
}

/// If `words` invoke `snapshot restore`, `rescue`, `status` or `hashkv`, returns the equivalent arguments for `quorate data`.
/// These commands work on files and need no cluster.
pub fn as_data_arguments(words: &[OsString]) -> Option<Vec<OsString>> {
    let words = flags_last(words, DataOptions::command);
    let [snapshot, command, ..] = words.as_slice() else {
        return None;
    };
    let begins = |name: &str, word: &OsString| {
        let word = word.to_str().unwrap_or_default();
        word.len() > 1 && name.starts_with(word)
    };
    let is_ours = ["restore", "status", "hashkv", "rescue"];
    let is_ours = is_ours.iter().any(|name| begins(name, command));
    (begins("snapshot", snapshot) && is_ours).then(|| words[1..].to_vec())
}

/// Moves leading flags to the end. As in etcd's tools, a command's flags can come before the command.
fn flags_last(words: &[OsString], command: fn() -> clap::Command) -> Vec<OsString> {
    let is_flag = |word: &OsString| word.as_encoded_bytes().starts_with(b"-");
    if !words.first().is_some_and(is_flag) {
        return words.to_vec();
    }
    let command = command();
    let (mut flags, mut rest) = (Vec::new(), words);
    while let [word, after @ ..] = rest
        && let Some(flag) = word.to_str().filter(|word| word.starts_with('-'))
    {
        let has_value = flag.contains('=') || (!flag.starts_with("--") && flag.len() > 2);
        let takes_next = !has_value && !is_switch(flag, &command) && !after.is_empty();
        let (taken, after) = rest.split_at(1 + usize::from(takes_next));
        flags.extend_from_slice(taken);
        rest = after;
    }
    [rest, &flags].concat()
}

fn is_switch(flag: &str, command: &clap::Command) -> bool {
    let is_it = |argument: &clap::Arg| {
        let long = argument.get_long().map(|long| format!("--{long}"));
        let takes_value = argument.get_action().takes_values();
        long.as_deref() == Some(flag) && (!takes_value || argument.is_require_equals_set())
            || flag == "-h"
            || flag == "--help"
    };
    command.get_arguments().any(is_it)
        || command
            .get_subcommands()
            .any(|below| is_switch(flag, below))
}

/// Runs `quorate data …`. `arguments` are the words after `data`, and `program` is the name that the program was invoked as.
pub fn run_data(program: &str, arguments: &[OsString], env: &Env) -> ExitCode {
    let words = [OsString::from("quorate snapshot")];
    match parse::<DataOptions>(words.iter().chain(arguments)) {
        Ok(DataOptions { global, command }) => answer(execute(
            command,
            program == "etcdctl",
            &global.write_out,
            env,
        )),
        Err(error) => usage::report(&error),
    }
}

/// Runs etcdutl's command line. `arguments` exclude the program name.
pub fn run_etcdutl(arguments: &[OsString], env: &Env) -> ExitCode {
    let words = [OsString::from("etcdutl")];
    let arguments = flags_last(arguments, EtcdutlOptions::command);
    let options: EtcdutlOptions = match parse(words.iter().chain(&arguments)) {
        Ok(options) => options,
        Err(error) => return usage::report(&error),
    };
    let format = &options.write_out;
    answer(match options.command {
        EtcdutlCommand::Snapshot { command } => execute(command, true, format, env),
        EtcdutlCommand::Hashkv(options) => execute(DataCommand::Hashkv(options), true, format, env),
        EtcdutlCommand::Version => Ok(Done::text(format!(
            "etcdutl version: {ETCD_VERSION}\nAPI version: {ETCD_API_VERSION}\n\
             quorate version: {QUORATE_VERSION}\n"
        ))),
    })
}

/// The revision of the backup in `file`, or `None` if it is damaged or no backup. Fails if the system can't read it.
pub fn backup_revision(file: &Path, env: &Env) -> Result<Option<i64>, String> {
    let is_system_error = |cause: &(dyn std::error::Error + 'static)| {
        let error = match cause.downcast_ref() {
            Some(EtcdError::File(quorate_etcd_files::bbolt::Error::Io(error))) => Some(error),
            _ => cause.downcast_ref(),
        };
        error.is_some_and(|it| it.raw_os_error().is_some())
    };
    match inspect(file, &env.disk) {
        Ok(summary) => Ok(Some(summary.revision)),
        Err(error) if error.chain().any(is_system_error) => Err(format!("{error:#}")),
        Err(_) => Ok(None),
    }
}

fn answer(done: Result<Done, Failure>) -> ExitCode {
    done.unwrap_or_else(Done::failed).finish()
}

/// `as_etcd` means that the program stands in for one of etcd's, and has its defaults.
fn execute(command: DataCommand, as_etcd: bool, format: &str, env: &Env) -> Result<Done, Failure> {
    private::restrict_umask();
    let format = Format::parse(format)?;
    match command {
        DataCommand::Restore(options) => run_restore(*options, as_etcd, env),
        DataCommand::Rescue(options) => options.run(env),
        DataCommand::Status(options) => {
            let summary = inspect(&options.file, &env.disk);
            let summary = summary.map_err(|error| Failure::error(format!("{error:#}")))?;
            Ok(Done::text(show(&summary, format)?))
        }
        DataCommand::Hashkv(options) => {
            let hash = hash_kv(&options.file, options.rev, &env.disk);
            let hash = hash.map_err(|error| Failure::error(format!("{error:#}")))?;
            Ok(Done::text(show_hash(hash, format)?))
        }
    }
}

fn run_restore(mut options: RestoreOptions, as_etcd: bool, env: &Env) -> Result<Done, Failure> {
    let is_etcd_directory = is_etcds(env.disk.as_ref(), &options.file);
    if !is_etcd_directory && env.disk.list(&options.file).is_ok() {
        return Err(Failure::error(format!(
            "{} is not an etcd data directory: it has no `member/snap/db`",
            options.file.display()
        )));
    }
    if !options.wal_dir.is_empty() && !is_etcd_directory {
        return Err(Failure::bad_arguments(
            "--wal-dir is not supported here: Quorate always stores its log in the data directory",
        ));
    }
    let bump = options.bump_revision.unwrap_or(0);
    if (bump > 0) != options.mark_compacted {
        return Err(Failure::bad_arguments(
            "--mark-compacted required if --bump-revision > 0, disallowed otherwise",
        ));
    }
    let url = options.file.to_str().filter(|file| file.contains("://"));
    let url: Option<BucketUrl> = url
        .map(str::parse)
        .transpose()
        .map_err(Failure::bad_arguments)?;
    if url.is_none() && options.archive.is_any_set() {
        return Err(Failure::bad_arguments(
            "--at, --entry and --line need an archive, such as s3://BUCKET/PREFIX or file:///DIRECTORY",
        ));
    }
    if options.archive_url.is_some() && (url.is_some() || is_etcd_directory) {
        return Err(Failure::bad_arguments(
            "--archive applies only to a snapshot file",
        ));
    }
    let is_chosen = bump > 0 || options.continue_at.is_some() || options.keep_revisions;
    if !is_chosen && options.archive_url.is_none() {
        // Fall back on the archive that the member is configured with, because it records which revisions clients have
        // seen.
        let configured = std::env::var("QUORATE_ARCHIVE").ok();
        options.archive_url = configured.and_then(|url| url.parse().ok());
    }
    let asked = Asked {
        bump,
        continue_at: options.continue_at,
        keeps_revisions: options.keep_revisions,
    };
    let config = member(&options)?;
    let mut progress = Progress::new();
    let mut report = |thousandths| {
        progress.show(thousandths);
        Ok(())
    };
    let restored = if let Some(url) = url {
        options.archive.restore(&url, &config, asked, env)
    } else if is_etcd_directory {
        restore_etcd_directory(&options, &config, env, &mut report)
            .map(|made| (made, String::new()))
    } else {
        restore_file(options, &config, asked, as_etcd, env, &mut report)
    };
    progress.end();
    let (restored, stderr) = restored.map_err(|error| Failure::error(format!("{error:#}")))?;
    let text = format!(
        "restored revision {} into {}: member {} of cluster {}\n{}",
        restored.revision,
        config.data_dir.display(),
        HexId(restored.member),
        HexId(restored.cluster),
        restored.what
    );
    Ok(Done {
        stderr,
        ..Done::text(text)
    })
}

/// Restores a snapshot file, and returns the report and the warnings to print.
fn restore_file(
    options: RestoreOptions,
    config: &Config,
    asked: Asked,
    as_etcd: bool,
    env: &Env,
    report: Report<'_>,
) -> anyhow::Result<(Made<String>, String)> {
    let plan = Restore {
        config: config.clone(),
        backup: options.file,
        skip_hash_check: options.skip_hash_check,
        bump_revision: asked.bump,
        is_without_auth: options.without_auth,
    };
    let (archive, mut chosen) = (&options.archive, Chosen::default());
    let (mut revoked, mut unread) = (KeptRevocations::default(), String::new());
    let made = if let Some(url) = &options.archive_url {
        match archive.revocations(url, env) {
            Ok(archived) => revoked = archived,
            Err(error) => {
                unread = format!("warning: cannot read the archive's revocations: {error:#}\n");
            }
        }
        let bump = |revision| {
            chosen = archive.revision_for_file(url, config, asked, revision, env)?;
            anyhow::Ok(chosen.bump)
        };
        restore_with_bump(&plan, &revoked, bump, env, report)?
    } else if asked.continue_at.is_some()
        || as_etcd
        || asked.keeps_revisions
        || options.bump_revision.is_some()
        || is_written_by_etcd(env.disk.as_ref(), &plan.backup)
    {
        if asked.bump > 0 || asked.continue_at.is_some() {
            chosen.warnings += "this revision is a minimum, and the cluster raises it to the clock when it starts\n";
        }
        restore_with_bump(&plan, &revoked, |it| asked.literal(it), env, report)?
    } else {
        chosen.warnings += "the cluster takes its next revision from the clock, because clients may have seen revisions after \
                            the backup's. Earlier revisions count as compacted. To keep them, restore with --keep-revisions\n";
        restore_with_bump(&plan, &revoked, |it| Ok(provisional(it) - it), env, report)?
    };
    let mut made = made.map(|imported| imported.as_ref().map_or_else(String::new, from_etcd));
    if !chosen.flag.is_empty() {
        made.what += &format!("restore the other members with:{}\n", chosen.flag);
    }
    chosen.warnings += &unread;
    Ok((made, chosen.warnings))
}

/// Restores from an etcd data directory, and returns the report to print.
fn restore_etcd_directory(
    options: &RestoreOptions,
    config: &Config,
    env: &Env,
    report: Report<'_>,
) -> anyhow::Result<Made<String>> {
    anyhow::ensure!(
        options.continue_at.is_none(),
        "--continue-at needs a snapshot file or an archive: use --bump-revision"
    );
    let wal_dir = Some(Path::new(&options.wal_dir)).filter(|dir| !dir.as_os_str().is_empty());
    let etcd_dir = EtcdDataDir::open(
        env.disk.clone(),
        &options.file,
        wal_dir,
        options.leave_v2_keys,
    )?;
    let bump = options.bump_revision.unwrap_or(0);
    let fill = |state: &Path| etcd_dir.fill(state, report);
    let made = make_with_bump(config, |_| Ok(bump), env, fill)?;
    Ok(made.map(|moved| {
        let mut text = from_etcd(&moved.imported);
        if let Some(tail) = &moved.tail {
            text.push_str(&format!(
                "replayed {} requests that were only in the log: HashKV at revision {} is now \
                 {}, with {} keys\n",
                tail.requests, tail.revision, tail.hash, tail.keys
            ));
        }
        text
    }))
}

/// Reports what was imported from etcd and what was not.
fn from_etcd(imported: &Imported) -> String {
    let Imported {
        revision,
        keys,
        hash,
        contents,
        without_lease,
    } = imported;
    let mut text = format!(
        "HashKV at revision {revision} is {} in both the file and the restored data: {}, {}\n",
        hash.hash,
        counted(*keys, "key"),
        counted(contents.leases.len() as u64, "lease")
    );
    if let Some(auth) = &contents.auth {
        let users = counted(auth.users().count() as u64, "user");
        let roles = counted(auth.roles().count() as u64, "role");
        let state = if auth.is_enabled() { "on" } else { "off" };
        text.push_str(&format!(
            "restored {users} and {roles}; authentication is still {state}\n"
        ));
    }
    if hash.of_etcd != hash.hash {
        text.push_str(&format!(
            "the old cluster reports HashKV {}, because it includes a revision created by \
             --bump-revision\n",
            hash.of_etcd
        ));
    }
    if *without_lease > 0 {
        text.push_str(&format!(
            "{without_lease} keys refer to a missing lease and will never expire, as in etcd\n"
        ));
    }
    if !contents.alarms.is_empty() {
        let alarms = contents.alarms.len();
        text.push_str(&format!(
            "did not restore {alarms} alarm(s) from the old cluster\n"
        ));
    }
    text
}

/// A progress indicator on stderr, shown only on a terminal.
struct Progress {
    on_terminal: bool,
    is_shown: bool,
}

impl Progress {
    fn new() -> Self {
        Self {
            on_terminal: std::io::stderr().is_terminal(),
            is_shown: false,
        }
    }

    fn show(&mut self, thousandths: u64) {
        if self.on_terminal {
            self.is_shown = true;
            let (whole, part) = (thousandths / 10, thousandths % 10);
            print_err(&format!("\r{whole}.{part} %"));
        }
    }

    fn end(&self) {
        if self.is_shown {
            print_err("\r        \r");
        }
    }
}

/// Ignores errors, because progress output is useless if stderr is closed.
fn print_err(text: &str) {
    std::io::stderr()
        .write_all(text.as_bytes())
        .unwrap_or_default();
}

/// Parses the member's flags the way `serve` does.
fn member(options: &RestoreOptions) -> Result<Config, Failure> {
    let flags = [
        ("--name", &options.name),
        ("--data-dir", &options.data_dir),
        ("--initial-cluster", &options.initial_cluster),
        ("--initial-cluster-token", &options.initial_cluster_token),
        (
            "--initial-advertise-peer-urls",
            &options.initial_advertise_peer_urls,
        ),
    ];
    let words = flags.map(|(flag, value)| format!("{flag}={value}"));
    let read = config::read(words, []);
    match read
        .map_err(|error| Failure::bad_arguments(error.to_string()))?
        .start
    {
        Start::Serve(config) => Ok(*config),
        Start::Print(text) => Err(Failure::bad_arguments(text)),
    }
}

/// Formats a backup's summary as etcdutl does.
fn show(summary: &Summary, format: Format) -> Result<String, Failure> {
    let Summary {
        hash,
        revision,
        keys,
        bytes,
        version,
    } = summary;
    let row = [
        format!("{hash:x}"),
        revision.to_string(),
        keys.to_string(),
        super::go::size(i64::try_from(*bytes).unwrap_or(i64::MAX)),
        version.clone(),
    ];
    let headings = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];
    match format {
        Format::Simple if terminal::is_stdout() => Ok(terminal::columns(headings, [row])),
        Format::Simple => Ok(format!("{}\n", row.join(", "))),
        Format::Table => Ok(draw_table(headings, vec![row])),
        Format::Fields => Ok(format!(
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\"Size\" : {bytes}\n\
             \"Version\" : {version:?}\n"
        )),
        Format::Json => Ok(format!(
            "{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{keys},\"totalSize\":{bytes},\
             \"version\":{version:?}}}\n"
        )),
        Format::Protobuf => Err(Failure::bad_feature(
            "protobuf not supported as output format",
        )),
    }
}

fn show_hash(of: HashKv, format: Format) -> Result<String, Failure> {
    let HashKv {
        hash,
        revision,
        compacted,
    } = of;
    let row = [i64::from(hash), revision, compacted].map(|number| number.to_string());
    let headings = ["HASH", "HASH REVISION", "COMPACT REVISION"];
    match format {
        Format::Simple if terminal::is_stdout() => Ok(terminal::columns(headings, [row])),
        Format::Simple => Ok(format!("{}\n", row.join(", "))),
        Format::Table => Ok(draw_table(headings, vec![row])),
        Format::Fields => Ok(format!(
            "\"Hash\" : {hash}\n\"Hash revision\" : {revision}\n\"Compact revision\" : {compacted}\n"
        )),
        Format::Json => Ok(format!(
            "{{\"hash\":{hash},\"hashRevision\":{revision},\"compactRevision\":{compacted}}}\n"
        )),
        Format::Protobuf => Err(Failure::bad_feature(
            "protobuf not supported as output format",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definitions_are_valid() {
        use clap::CommandFactory;
        DataOptions::command().debug_assert();
        EtcdutlOptions::command().debug_assert();
    }

    #[test]
    fn restore_rejects_invalid_flags() {
        let options = |words: &[&str]| {
            let words = ["data", "restore", "file"].iter().chain(words);
            match DataOptions::try_parse_from(words).unwrap().command {
                DataCommand::Restore(options) => *options,
                _ => panic!("expected the restore command"),
            }
        };
        let config = member(&options(&[])).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
        let failure = member(&options(&["--name=n1"])).unwrap_err();
        assert!(failure.text.contains("n1"), "{}", failure.text);
        let without_mark = options(&["--bump-revision=5"]);
        let failure = run_restore(without_mark, false, &Env::real())
            .err()
            .unwrap();
        assert!(failure.text.contains("--mark-compacted"));
    }
}
