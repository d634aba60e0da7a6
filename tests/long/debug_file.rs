//! `deploy/split-debug` removes the line tables from a program. Its backtraces can still be resolved.

use std::backtrace::Backtrace;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use harness::wait::output;

const CHILD: &str = "DURAHUB_TEST_PANIC";

#[inline(never)]
fn call_panicking_function() {
    panic_with_addresses(line!());
}

/// Panics with the line of its caller and the addresses of the calls.
#[inline(never)]
fn panic_with_addresses(line: u32) {
    let addresses = durahub::node::backtraces::program_addresses(&Backtrace::force_capture());
    panic!("line {line}, addresses {addresses}");
}

struct Panic {
    /// File and line of the call in `call_panicking_function`.
    place: String,
    addresses: String,
    /// Everything that the panic hook of the server wrote.
    text: String,
}

/// Runs this test in `program` as a child process that panics.
fn run_child(program: &Path) -> Panic {
    let test = "debug_file::backtraces_of_a_split_program_are_resolved_by_its_debug_file";
    let mut child = Command::new(program);
    child.args(["--exact", "--nocapture", test]).env(CHILD, "1").env("RUST_BACKTRACE", "1");
    let text = String::from_utf8(output(&mut child).stderr).unwrap();
    let (_, message) = text.split_once(": line ").unwrap();
    let (line, addresses) = message.lines().next().unwrap().split_once(", addresses ").unwrap();
    Panic { place: format!("/debug_file.rs:{line}"), addresses: addresses.to_owned(), text }
}

fn output_of(tool: &str, options: &str, file: &Path, more: &str) -> String {
    let mut command = Command::new(tool);
    let printed = output(command.arg(options).arg(file).args(more.split_whitespace()));
    assert!(printed.status.success(), "{command:?}: {printed:?}");
    String::from_utf8(printed.stdout).unwrap()
}

fn parse_hex(text: &str) -> u64 {
    u64::from_str_radix(text.trim_start_matches("0x"), 16).unwrap()
}

/// Finds a function in the symbol table of a program.
fn address_range(program: &Path, function: &str) -> Range<u64> {
    let symbols = output_of("nm", "--print-size", program, "");
    let line = symbols.lines().find(|line| line.contains(function)).unwrap();
    let mut numbers = line.split(' ').map(parse_hex);
    let start = numbers.next().unwrap();
    start..start + numbers.next().unwrap()
}

#[test]
fn backtraces_of_a_split_program_are_resolved_by_its_debug_file() {
    if std::env::var_os(CHILD).is_some() {
        durahub::node::panics::install();
        return call_panicking_function();
    }
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("program");
    let split = harness::project("deploy/split-debug");
    let whole = std::env::current_exe().unwrap();
    assert!(output(Command::new(split).args([&whole, &program])).status.success());
    let sections = output_of("readelf", "-SW", &program, "");
    assert!(sections.contains(".symtab") && !sections.contains(".debug_line"), "{sections}");

    let beside = run_child(&program);
    assert!(beside.text.contains(&beside.place), "{} is not in {}", beside.place, beside.text);

    // In production the debug file is not beside the program. The backtrace then has function names, and `addr2line`
    // resolves its addresses.
    let debug_file = directory.path().join("elsewhere");
    std::fs::rename(directory.path().join("program.debug"), &debug_file).unwrap();
    let Panic { place, addresses, text } = run_child(&program);
    assert!(text.contains("call_panicking_function") && !text.contains(&place), "{text}");
    // For an address in the standard library, `addr2line` decodes the line tables of all dependencies. That takes half a
    // minute in a debug build, and the test needs only the address of its own call.
    let function = address_range(&program, "call_panicking_function");
    let own = addresses.split(' ').find(|address| function.contains(&parse_hex(address)));
    let own = own.unwrap_or_else(|| panic!("{addresses} has no address in {function:x?}"));
    let resolved = output_of("addr2line", "-pfCie", &debug_file, own);
    assert!(resolved.contains(&place), "{place} is not in {resolved}");
}
