//! One emulated machine, with its own disk, a network card on the shared network, and a root shell on a serial port.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::disk::{self, Base};

/// For anything that is asked of a machine whose every instruction is emulated, beside others.
const DEADLINE: Duration = Duration::from_secs(600);
/// For a shell to answer at all.
const SHELL_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The kernel's last message on the console before a reboot.
const RESTART: &str = "reboot: Restarting system";
/// The default memory of a machine, in MiB.
const MEMORY: u32 = 768;
/// Tells the kernel that its TSC has 8 GHz, and hides the timers that would correct that. On a host with 2 GHz, its time then
/// passes at a quarter of the real speed.
const SLOW_CLOCK: &str = "tsc_early_khz=8000000 pmtmr=0 hpet=disable";

/// A machine. Its power and its disk go with this value.
pub struct Machine {
    number: usize,
    /// Its memory in MiB, from the next power-on.
    pub memory: u32,
    /// Its clock counts a nanosecond for each instruction, so that times do not depend on the speed of the emulation.
    pub counts_instructions: bool,
    /// Whether its address is in a range for documentation, which counts as public.
    is_public: bool,
    has_slow_clock: bool,
    /// Where the machines of this test hear each other.
    port: u16,
    directory: tempfile::TempDir,
    kernel: PathBuf,
    initrd: PathBuf,
    package: PathBuf,
    power: Mutex<Option<Child>>,
    writes: AtomicUsize,
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.power_cut();
    }
}

impl Machine {
    /// One that is off, with a copy of the disk, and the package as the content of a second one.
    pub fn new(number: usize, base: &Base, package: &Path) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = directory.path().join("disk");
        let copied = Command::new("cp")
            .args(["--sparse=always", "--reflink=auto"])
            .args([&base.disk, &disk])
            .status();
        assert!(copied.expect("cp runs").success(), "no copy of the disk");
        Self {
            number,
            memory: MEMORY,
            counts_instructions: false,
            is_public: false,
            has_slow_clock: false,
            port: 20_000 + u16::try_from(std::process::id() % 20_000).unwrap_or_default(),
            directory,
            kernel: base.kernel.clone(),
            initrd: base.initrd.clone(),
            package: package.to_owned(),
            power: Mutex::default(),
            writes: AtomicUsize::new(0),
        }
    }

    /// The same machine with a public address instead of its private one.
    pub fn with_public_address(mut self) -> Self {
        self.is_public = true;
        self
    }

    /// The same machine with a clock that runs several times too slowly. To its programs, the processor is that much faster.
    /// Otherwise the heartbeats of three emulated managers alone keep two cores busy.
    pub fn with_slow_clock(mut self) -> Self {
        self.has_slow_clock = true;
        self
    }

    /// Its address among the machines.
    pub fn address(&self) -> String {
        if self.is_public {
            format!("203.0.113.{}", self.number)
        } else {
            disk::address(self.number)
        }
    }

    /// Replaces the address that the disk has, also for later boots.
    fn take_public_address(&self) {
        let (private, public) = (disk::address(self.number), self.address());
        self.run(&format!(
            "sed -i s,={private}/,={public}/, /etc/systemd/network/*.network && ip address flush scope global && \
             systemctl restart systemd-networkd"
        ));
        self.until(
            "it has its address",
            &format!("ip address | grep -F ' {public}/'"),
        );
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Switches it on and waits until it has started.
    pub fn power_on(&self) {
        let console = fs::File::create(self.path("console")).expect("a console");
        let mut qemu = Command::new("qemu-system-x86_64");
        // Vector instructions are slow to emulate, and the binary has to run without them.
        if self.counts_instructions {
            qemu.args(["-icount", "shift=0"]);
        }
        qemu.args(["-accel", "tcg", "-cpu", "qemu64,+rdrand", "-nodefaults"])
            .args(["-m", &self.memory.to_string()])
            .args([
                "-display",
                "none",
                "-serial",
                "stdio",
                "-device",
                "virtio-rng-pci",
            ])
            .arg("-kernel")
            .arg(&self.kernel)
            .arg("-initrd")
            .arg(&self.initrd)
            // If the kernel distrusts its emulated TSC, each reading of the clock goes to a slow device.
            .arg("-append")
            .arg(format!(
                "root=/dev/vda rw quiet mitigations=off tsc=reliable console=ttyS0 systemd.hostname=node-{} {}",
                self.number,
                if self.has_slow_clock { SLOW_CLOCK } else { "" }
            ))
            .arg("-drive")
            .arg(format!(
                "if=virtio,format=raw,file={}",
                self.path("disk").display()
            ))
            .arg("-drive")
            .arg(format!(
                "if=virtio,format=raw,readonly=on,file={}",
                self.package.display()
            ))
            .args([
                "-device",
                "virtio-serial-pci",
                "-device",
                "virtserialport,chardev=commands,name=commands",
                "-chardev",
            ])
            .arg(format!(
                "socket,id=commands,server=on,wait=off,path={}",
                self.path("commands").display()
            ))
            .arg("-netdev")
            .arg(format!(
                "socket,id=net,localaddr=127.0.0.1,mcast=239.77.0.1:{}",
                self.port
            ))
            .arg("-device")
            .arg(format!(
                "virtio-net-pci,netdev=net,romfile=,mac={}",
                disk::mac(self.number)
            ));
        let child = qemu
            .stdin(Stdio::null())
            .stdout(console.try_clone().expect("a console"))
            .stderr(console)
            .spawn()
            .expect("qemu-system-x86_64 starts; it is in Debian's package qemu-system-x86");
        *self.power() = Some(child);
        self.until_it_is_back();
        assert_eq!(self.ask("(exit 7)", |_| ()), Some(7), "a failure is seen");
        if self.is_public {
            self.take_public_address();
        }
    }

    /// Shuts it down, and waits until it is off.
    pub fn power_off(&self) {
        // It may go before it responds.
        self.ask("systemctl poweroff", |_| ());
        let begin = Instant::now();
        let runs = |qemu: &mut Child| qemu.try_wait().is_ok_and(|status| status.is_none());
        while self.power().as_mut().is_some_and(runs) {
            assert!(begin.elapsed() < DEADLINE, "node-{} stays on", self.number);
            thread::park_timeout(POLL_INTERVAL);
        }
    }

    /// Takes its power away, whatever it does.
    pub fn power_cut(&self) {
        if let Some(mut qemu) = self.power().take() {
            drop(qemu.kill());
            drop(qemu.wait());
        }
    }

    fn power(&self) -> parking_lot::MutexGuard<'_, Option<Child>> {
        self.power.lock()
    }

    /// Waits until systemd has started everything.
    pub fn until_it_is_back(&self) {
        self.until(
            "it has started",
            "systemctl is-system-running | grep -qE 'running|degraded'",
        );
    }

    /// Starts it anew, as an administrator would, and waits until it is back.
    pub fn reboot(&self) {
        // It may go before it answers.
        self.ask("systemctl reboot", |_| ());

        // The serial port stays connected, so a command that the shell takes with it would be awaited until the deadline.
        let begin = Instant::now();
        let console = || fs::read(self.path("console")).expect("a console");
        while !String::from_utf8_lossy(&console()).contains(RESTART) {
            assert!(begin.elapsed() < DEADLINE, "node-{} stays on", self.number);
            thread::park_timeout(POLL_INTERVAL);
        }
        // After a reset, the same qemu may take minutes to load the kernel.
        self.power_cut();
        self.power_on();
    }

    /// Runs a command as root; it must succeed. Gives what it printed.
    pub fn run(&self, command: &str) -> String {
        let mut output = String::new();
        let code = self.ask(command, |line| {
            output.push_str(line);
            output.push('\n');
        });
        assert_eq!(code, Some(0), "{command}: {output}{}", self.journal());
        output
    }

    /// Waits until a command succeeds.
    pub fn until(&self, what: &str, command: &str) {
        let begin = Instant::now();
        let mut output = String::new();
        while self.ask(command, |line| output = line.to_owned()) != Some(0) {
            let waited = begin.elapsed();
            assert!(
                waited < DEADLINE,
                "not in time: {what}: {output}{}",
                self.journal()
            );
            thread::park_timeout(POLL_INTERVAL);
        }
    }

    /// Has a user make one config after another until the power goes. Gives the names of those that were acknowledged.
    pub fn acknowledged(&self, max: usize) -> Vec<String> {
        let prefix = format!("written-{}", self.number);
        let write =
            format!("skep config create {prefix}-$i /etc/hostname >/dev/null && echo {prefix}-$i");
        let mut names = Vec::new();
        self.ask(
            &format!("for i in $(seq {max}); do {write}; done"),
            |line| {
                names.extend(line.starts_with(&prefix).then(|| line.to_owned()));
                self.writes.store(names.len(), Ordering::Relaxed);
            },
        );
        names
    }

    /// How many were acknowledged by now.
    pub fn written(&self) -> usize {
        self.writes.load(Ordering::Relaxed)
    }

    /// The last output of the machine and its daemon, for a test that fails.
    fn journal(&self) -> String {
        let mut message = format!("\n== node-{}\n", self.number);
        let logs = "journalctl -u skep -n 60 --no-pager -o cat; tail -n 30 /var/lib/skep-lab/*/*/daemon.log 2>/dev/null";
        self.ask(logs, |line| {
            message.push_str(line);
            message.push('\n');
        });
        let console = fs::read(self.path("console")).unwrap_or_default();
        let end = console.len().saturating_sub(2_000);
        message.push_str(&String::from_utf8_lossy(&console[end..]));
        message
    }

    /// Has the shell of the machine run a command, and tells of each line that it prints. Gives its exit code, or none when the
    /// machine went away or did not answer in time.
    fn ask(&self, command: &str, mut line: impl FnMut(&str)) -> Option<i32> {
        let mut shell = self.shell()?;
        shell.get_ref().set_read_timeout(Some(DEADLINE)).ok()?;
        let (mark, printed) = mark();
        let asked =
            format!("{{ {command}\n}} </dev/null 2>&1; code=$?; echo; echo {printed} $code\n");
        shell.get_mut().write_all(asked.as_bytes()).ok()?;
        println!("node-{}: {command}", self.number);
        for text in shell.lines() {
            let text = text.ok()?;
            if let Some((_, code)) = text.split_once(&mark) {
                return code.trim().parse().ok();
            }
            line(&text);
        }
        None
    }

    /// The shell of the machine, once it answers: one of before may be ending, and take with it what is written. None when
    /// the machine is off.
    fn shell(&self) -> Option<BufReader<UnixStream>> {
        let begin = Instant::now();
        while begin.elapsed() < DEADLINE {
            let port = UnixStream::connect(self.path("commands")).ok()?;
            port.set_read_timeout(Some(SHELL_TIMEOUT)).ok()?;
            let (mark, printed) = mark();
            let asked = format!("\necho {printed}\n");
            (&port).write_all(asked.as_bytes()).ok()?;
            let (mut shell, mut text) = (BufReader::new(port), String::new());
            while shell.read_line(&mut text).is_ok_and(|length| length > 0) {
                if text.contains(&mark) {
                    return Some(shell);
                }
                text.clear();
            }
        }
        None
    }
}

/// Something to wait for, and how to have it printed: in two parts, so that an echo of the command is never taken for it.
fn mark() -> (String, String) {
    let mark = format!("{:016x}", rand::random::<u64>());
    let (first, second) = mark.split_at(8);
    let printed = format!("{first}''{second}");
    (mark, printed)
}
