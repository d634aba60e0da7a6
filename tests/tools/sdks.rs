//! The SDKs under test: their installation into `target/sdk`, and the commands that run their programs.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;
use std::time::Duration;

use harness::wait::output_time;

/// The time limit of a program or an installation. A program waits up to a minute for each of its steps, and an
/// installation downloads packages.
pub(crate) const PROGRAM_LIMIT: Duration = Duration::from_secs(600);

pub(crate) fn skipped() -> bool {
    let skipped = std::env::var_os("DURAHUB_SKIP_SDK").is_some_and(|value| value == "1");
    if skipped {
        eprintln!("skipped: DURAHUB_SKIP_SDK=1");
    }
    skipped
}

/// An SDK with its programs and its interpreter.
pub(crate) struct Sdk {
    pub(crate) name: &'static str,
    /// The folder in `tests/tools` with the pins and the programs.
    folder: &'static str,
    /// The files that the installation depends on: the versions to install, and the sources of compiled programs.
    pins: &'static [&'static str],
    programs: Programs,
    interpreter: &'static str,
    /// Arguments of the interpreter that precede a source file or a class.
    options: &'static [&'static str],
    /// Arguments with which the interpreter prints its version. If it is too old, this call or the build fails.
    check: &'static [&'static str],
    /// The advice for a missing or old interpreter.
    remedy: &'static str,
    setup: fn(&Sdk, &Path),
}

/// The entry point of the test programs of an SDK.
enum Programs {
    Script(&'static str),
    Class(&'static str),
    Executable(&'static str),
}

/// Flags for the Go compiler. The first build includes the standard library and gRPC, and is faster without
/// optimization and debug information.
const GO_FLAGS: &str = "-gcflags=all=-N -l -dwarf=false";

impl Sdk {
    pub(crate) fn python() -> Sdk {
        Sdk {
            name: "python",
            folder: "sdk/python",
            pins: &["requirements.txt"],
            programs: Programs::Script("programs.py"),
            interpreter: "python3",
            options: &[],
            check: &[
                "-c",
                "import sys, venv, ensurepip; assert sys.version_info >= (3, 10); print(sys.version)",
            ],
            remedy: "install Python 3.10 or newer with venv (Debian: apt-get install python3 python3-venv)",
            setup: set_up_python,
        }
    }

    pub(crate) fn javascript() -> Sdk {
        Sdk {
            name: "javascript",
            folder: "sdk/javascript",
            pins: &["package.json", "package-lock.json"],
            programs: Programs::Script("programs.mjs"),
            interpreter: "node",
            options: &[],
            check: &["-p", "assert(parseInt(process.versions.node) >= 20); process.version"],
            remedy: "install node 20 or newer with npm (Debian: apt-get install nodejs npm)",
            setup: set_up_javascript,
        }
    }

    pub(crate) fn java() -> Sdk {
        Sdk {
            name: "java",
            folder: "sdk/java",
            pins: &["pom.xml", "Hub.java", "Programs.java", "Worker.java"],
            programs: Programs::Class("Programs"),
            interpreter: "java",
            // The optimizing compiler only slows down a short program.
            options: &["-XX:TieredStopAtLevel=1", "-cp", "classes:target/dependency/*"],
            check: &["--version"],
            remedy: "install a JDK 17 or newer and Maven (Debian: apt-get install default-jdk-headless maven)",
            setup: set_up_java,
        }
    }

    pub(crate) fn go() -> Sdk {
        Sdk {
            name: "go",
            folder: "sdk/go",
            pins: &["go.mod", "go.sum", "programs.go", "support.go", "worker.go"],
            programs: Programs::Executable("programs"),
            interpreter: "go",
            options: &["run", GO_FLAGS],
            check: &["version"],
            remedy: "install Go 1.21 or newer (Debian 13: apt-get install golang-go)",
            setup: set_up_go,
        }
    }

    pub(crate) fn dotnet() -> Sdk {
        Sdk {
            name: "dotnet",
            folder: "sdk/dotnet",
            pins: &["Programs.csproj", "Deploy.cs", "Hub.cs", "Programs.cs", "Worker.cs"],
            programs: Programs::Executable("built/Programs"),
            interpreter: "dotnet",
            options: &["run", "--disable-build-servers", "--property:NoWarn=NU1603", "--file"],
            check: &["--version"],
            remedy: "install the .NET SDK 10 and the runtime 8 (tests/run-with-tools does this)",
            setup: set_up_dotnet,
        }
    }

    /// The tools of `tests/tools/dashboard` for the same interpreter. They get their own installation with this name.
    pub(crate) fn dashboard_tools(self, name: &'static str) -> Sdk {
        Sdk { name, folder: "dashboard", ..self }
    }

    fn sources(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools").join(self.folder)
    }

    /// The folder `target/sdk/NAME`. `target` may be at another path.
    pub(crate) fn home(&self) -> PathBuf {
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("tmp is inside target");
        target.join("sdk").join(self.name)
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

    /// Installs the SDK unless the same versions are installed. A lock file makes concurrent tests wait for each
    /// other.
    pub(crate) fn install(&self) {
        let home = self.home();
        fs::create_dir_all(home.parent().expect("inside target")).expect("target is writable");
        let lock = File::create(home.with_extension("lock")).expect("target is writable");
        lock.lock().expect("the lock is free");
        // The version is checked every time, because the interpreter may have been removed or replaced since the
        // installation.
        let version = step(Command::new(self.interpreter).args(self.check), self.remedy);
        let wanted = self.pins.iter().fold(version, |wanted, pin| wanted + &self.read(pin));
        let stamp = home.join("installed");
        if fs::read_to_string(&stamp).is_ok_and(|installed| installed == wanted) {
            return;
        }
        let _ = fs::remove_dir_all(&home);
        (self.setup)(self, &home);
        fs::write(stamp, wanted).expect("target is writable");
    }

    fn copy_pins(&self, home: &Path) {
        fs::create_dir_all(home).expect("target is writable");
        for pin in self.pins {
            fs::copy(self.sources().join(pin), home.join(pin)).expect("target is writable");
        }
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.sources().join(file)).expect("the pins are readable")
    }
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

fn set_up_python(sdk: &Sdk, home: &Path) {
    step(Command::new("python3").args(["-m", "venv"]).arg(home), sdk.remedy);
    let mut pip = Command::new(home.join("bin/pip"));
    pip.args(["install", "--quiet", "--disable-pip-version-check", "--no-deps", "--requirement"]);
    step(pip.arg(sdk.sources().join("requirements.txt")), "PyPI must be reachable through pip");
    // `pip check` finds packages that are missing in the list.
    step(Command::new(home.join("bin/pip")).arg("check"), "requirements.txt must be complete");
}

fn set_up_javascript(sdk: &Sdk, home: &Path) {
    step(Command::new("npm").arg("--version"), sdk.remedy);
    sdk.copy_pins(home);
    let mut npm = Command::new("npm");
    npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(home);
    step(&mut npm, "the npm registry must be reachable through npm");
}

fn set_up_java(sdk: &Sdk, home: &Path) {
    step(Command::new("mvn").arg("--version"), sdk.remedy);
    sdk.copy_pins(home);
    let mut maven = Command::new("mvn");
    maven.args(["--batch-mode", "--quiet", "dependency:copy-dependencies"]);
    step(maven.current_dir(home), "Maven Central must be reachable through mvn");
    let mut javac = Command::new("javac");
    javac.args([
        "-cp",
        "target/dependency/*",
        "-d",
        "classes",
        "Hub.java",
        "Programs.java",
        "Worker.java",
    ]);
    step(javac.current_dir(home), sdk.remedy);
}

fn set_up_go(sdk: &Sdk, home: &Path) {
    sdk.copy_pins(home);
    let mut download = Command::new("go");
    download.args(["mod", "download"]);
    step(download.current_dir(home), "the module proxy must be reachable through go");
    let mut build = Command::new("go");
    step(build.args(["build", "-buildvcs=false", GO_FLAGS]).current_dir(home), sdk.remedy);
}

fn set_up_dotnet(sdk: &Sdk, home: &Path) {
    sdk.copy_pins(home);
    let mut build = Command::new("dotnet");
    build.args(["build", "--disable-build-servers", "--output", "built"]);
    step(build.current_dir(home), "NuGet must be reachable through dotnet");
}

/// Runs one step of an installation. Returns its output, or fails with the advice in `remedy`.
fn step(command: &mut Command, remedy: &str) -> String {
    match output_time(PROGRAM_LIMIT, command) {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).into_owned()
        }
        Ok(output) => panic!(
            "{command:?} failed: {remedy}, or set DURAHUB_SKIP_SDK=1\n{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        ),
        Err(error) => panic!("{command:?}: {error}: {remedy}, or set DURAHUB_SKIP_SDK=1"),
    }
}
