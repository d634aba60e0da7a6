//! The SDKs under test, and the commands that run their programs. `tests/install-tools` installs them into `target/sdk`.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;
use std::time::Duration;

use harness::wait::output_time;
use parking_lot::Mutex;

/// The time limit of a program or an installation. A program waits up to a minute for each of its steps, and an
/// installation downloads packages.
pub(crate) const PROGRAM_LIMIT: Duration = Duration::from_secs(600);

/// An SDK with its programs and its interpreter.
pub(crate) struct Sdk {
    pub(crate) name: &'static str,
    /// The directory in `tests/tools` with the pins and the programs.
    directory: &'static str,
    programs: Programs,
    interpreter: &'static str,
    /// Arguments of the interpreter that precede a source file or a class.
    options: &'static [&'static str],
}

/// The entry point of the test programs of an SDK.
enum Programs {
    Script(&'static str),
    Class(&'static str),
    Executable(&'static str),
}

/// The flags with which `tests/install-tools` has compiled the libraries. With others, Go would compile them again.
const GO_FLAGS: &str = "-gcflags=all=-N -l -dwarf=false";

impl Sdk {
    pub(crate) fn python() -> Sdk {
        Sdk {
            name: "python",
            directory: "sdk/python",
            programs: Programs::Script("programs.py"),
            interpreter: "python3",
            options: &[],
        }
    }

    pub(crate) fn javascript() -> Sdk {
        Sdk {
            name: "javascript",
            directory: "sdk/javascript",
            programs: Programs::Script("programs.mjs"),
            interpreter: "node",
            options: &[],
        }
    }

    pub(crate) fn java() -> Sdk {
        Sdk {
            name: "java",
            directory: "sdk/java",
            programs: Programs::Class("Programs"),
            interpreter: "java",
            // The optimizing compiler only slows down a short program.
            options: &["-XX:TieredStopAtLevel=1", "-cp", "classes:target/dependency/*"],
        }
    }

    pub(crate) fn go() -> Sdk {
        Sdk {
            name: "go",
            directory: "sdk/go",
            programs: Programs::Executable("programs"),
            interpreter: "go",
            options: &["run", GO_FLAGS],
        }
    }

    pub(crate) fn dotnet() -> Sdk {
        Sdk {
            name: "dotnet",
            directory: "sdk/dotnet",
            programs: Programs::Executable("built/Programs"),
            interpreter: "dotnet",
            options: &["run", "--disable-build-servers", "--property:NoWarn=NU1603", "--file"],
        }
    }

    /// The tools of `tests/tools/dashboard` for the same interpreter. They get their own installation with this name.
    pub(crate) fn dashboard_tools(self, name: &'static str) -> Sdk {
        Sdk { name, directory: "dashboard", ..self }
    }

    fn sources(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools").join(self.directory)
    }

    /// The directory `target/sdk/NAME`. `target` may be at another path.
    pub(crate) fn home(&self) -> PathBuf {
        target().join("sdk").join(self.name)
    }

    /// A command that starts the test programs. Its first argument selects one.
    pub(crate) fn programs(&self) -> Command {
        match self.programs {
            Programs::Script(script) => self.command(script),
            Programs::Class(class) => self.interpret(class),
            Programs::Executable(file) => Command::new(self.home().join(file)),
        }
    }

    /// A command that runs a source file with the installed SDK. A relative path starts at `tests/tools/sdk/NAME`.
    pub(crate) fn command(&self, source: impl AsRef<Path>) -> Command {
        self.interpret(self.sources().join(source))
    }

    fn interpret(&self, program: impl AsRef<OsStr>) -> Command {
        let inside = self.home().join("bin").join(self.interpreter);
        let mut command =
            Command::new(if inside.exists() { inside } else { self.interpreter.into() });
        // node, java and go search the libraries of a program in the working directory.
        command.current_dir(self.home()).args(self.options).arg(program);
        command
    }

    pub(crate) fn install(&self) {
        install(self.name);
    }
}

/// The directory `target` of this build.
fn target() -> &'static Path {
    Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("tmp is inside target")
}

/// Installs a tool of `tests/install-tools` unless the same versions are installed. Returns its directory.
pub(crate) fn install(tool: &'static str) -> PathBuf {
    static CHECKED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    if !CHECKED.lock().contains(tool) {
        let mut script = Command::new(harness::project("tests/install-tools"));
        script.arg(tool).env("CARGO_TARGET_DIR", target());
        step(&mut script, "run the tests with tests/run-with-tools");
        CHECKED.lock().insert(tool);
    }
    target().join("sdk").join(tool)
}

/// Builds the test worker with the provider, and returns a command that starts it.
pub(crate) fn provider_worker() -> Command {
    static BUILD: Once = Once::new();
    let root = env!("CARGO_MANIFEST_DIR");
    BUILD.call_once(|| {
        let mut build = Command::new("dotnet");
        build.args(["build", "--disable-build-servers", "--configuration", "Release"]);
        build.arg("dotnet/tests/Durahub.EffectsWorker");
        step(build.current_dir(root), "NuGet must be reachable through dotnet");
    });
    let mut worker = Command::new("dotnet");
    worker.arg("target/dotnet/bin/Durahub.EffectsWorker/release/Durahub.EffectsWorker.dll");
    worker.current_dir(root);
    worker
}

/// Runs one step of an installation. A failure shows the advice in `remedy`.
fn step(command: &mut Command, remedy: &str) {
    let output = output_time(PROGRAM_LIMIT, command);
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}: {remedy}"));
    assert!(
        output.status.success(),
        "{command:?} failed: {remedy}\n{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
