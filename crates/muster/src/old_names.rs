//! Emulates another tool's command line when `muster` is invoked under that tool's name.

mod makeflow;

use std::ffi::{OsStr, OsString};
use std::path::Path;

/// An emulated program: its name, the equivalent Muster arguments, and its renamed options.
struct EmulatedProgram {
    name: &'static str,
    muster_args: &'static [&'static str],
    /// Pairs of (the emulated program's option, Muster's option).
    renamed_options: &'static [(&'static str, &'static str)],
}

const fn emulate(name: &'static str, args: &'static [&'static str]) -> EmulatedProgram {
    EmulatedProgram { name, muster_args: args, renamed_options: &[] }
}

const PROGRAMS: [EmulatedProgram; 15] = [
    emulate("work_queue_worker", &["work_queue_worker"]),
    emulate("work_queue_status", &["work_queue_status"]),
    emulate("work_queue_factory", &["work_queue_factory"]),
    emulate("makeflow", &["makeflow"]),
    emulate("makeflow_analyze", &["makeflow_analyze"]),
    emulate("makeflow_viz", &["makeflow_viz"]),
    EmulatedProgram {
        renamed_options: &[("-o", "--debug-file")],
        ..emulate("allpairs_master", &["allpairs", "--batch-type=wq"])
    },
    EmulatedProgram {
        renamed_options: &[("-c", "--max-local"), ("--cores", "--max-local")],
        ..emulate("allpairs_multicore", &["allpairs", "--whole-names"])
    },
    EmulatedProgram {
        renamed_options: &[("-o", "--debug-file"), ("-B", "--bitmap")],
        ..emulate("wavefront_master", &["wavefront", "--batch-type=wq"])
    },
    EmulatedProgram {
        renamed_options: &[
            ("-n", "--max-local"),
            ("--jobs", "--max-local"),
            ("-o", "--debug-file"),
            ("-l", "--log-file"),
            ("-B", "--bitmap"),
        ],
        ..emulate("wavefront", &["wavefront"])
    },
    emulate("sand_compress_reads", &["sand", "compress"]),
    emulate("sand_filter_master", &["sand", "filter", "--batch-type=wq"]),
    emulate("sand_filter_kernel", &["sand", "filter-kernel"]),
    EmulatedProgram {
        renamed_options: &[("-e", "--extra")],
        ..emulate("sand_align_master", &["sand", "align", "--batch-type=wq"])
    },
    emulate("sand_align_kernel", &["sand", "align-kernel"]),
];

/// Returns the names of all emulated programs.
pub fn names() -> Vec<&'static str> {
    PROGRAMS.map(|program| program.name).into()
}

/// Translates `argv` into Muster's syntax if it invokes an emulated program.
pub fn arguments(mut args: Vec<OsString>) -> Vec<OsString> {
    let name = args.first().and_then(|path| Path::new(path).file_name());
    let program = PROGRAMS.iter().find(|program| name == Some(OsStr::new(program.name)));
    if let Some(program) = program {
        let rest = args.split_off(1);
        args.extend(program.muster_args.iter().map(OsString::from));
        args.extend(rest.into_iter().map(|arg| rename_option(arg, program.renamed_options)));
    }
    if args.get(1).is_some_and(|command| command == "makeflow") {
        let rest = args.split_off(2);
        args.extend(makeflow::expand_arguments(rest));
    }
    args
}

/// Translates an option to its Muster name, keeping any attached value.
fn rename_option(arg: OsString, options: &[(&str, &str)]) -> OsString {
    let Some(text) = arg.to_str() else {
        return arg;
    };
    for (old, new) in options {
        match text.strip_prefix(old) {
            Some("") => return new.into(),
            Some(value) if !old.starts_with("--") => return format!("{new}={value}").into(),
            Some(value) if value.starts_with('=') => return format!("{new}{value}").into(),
            Some(_) | None => {}
        }
    }
    arg
}
