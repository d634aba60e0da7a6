//! Runs the fuzz targets with the inputs in `tests/fuzz/inputs/`: examples from which the fuzzer begins, and all inputs that
//! have found a defect.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

use durahub::fuzz;

#[test]
fn stored_inputs_cause_no_panic() {
    let targets: [(&str, fn(&[u8])); 8] = [
        ("backup_files", fuzz::backup_files),
        ("configuration", fuzz::configuration),
        ("filter", fuzz::filter),
        ("grpc", fuzz::grpc),
        ("log_records", fuzz::log_records),
        ("peer_frames", fuzz::peer_frames),
        ("snapshots", fuzz::snapshots),
        ("tokens", fuzz::tokens),
    ];
    for (name, target) in targets {
        let directory = harness::project("tests/fuzz/inputs").join(name);
        for file in std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()) {
            println!("{}", file.display());
            target(&std::fs::read(file).unwrap());
        }
    }
}
