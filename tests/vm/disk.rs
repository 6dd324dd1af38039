//! A disk image with a minimal Debian (kernel, systemd and dpkg), built once.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use skep_harness::packages;

/// Machines that have an address.
const MACHINES: usize = 4;
const PACKAGES: &str = "linux-image-cloud-amd64,systemd-sysv,udev,iproute2,procps,ca-certificates,nfs-kernel-server,\
    nftables,tcpdump,wireguard-tools,iputils-ping,ufw,busybox-static,openssh-server,sudo,wget";

/// The unit for a root shell on the serial port `commands`. The shell exits whenever no client is connected. If systemd
/// restarted it, that would keep an emulated processor busy.
const COMMANDS: &str = "[Unit]
Description=Commands of the test
DefaultDependencies=no
After=local-fs.target systemd-udevd.service
StartLimitIntervalSec=0
[Service]
ExecStart=/bin/sh -c 'while sleep 0.2; do /bin/sh <>/dev/virtio-ports/commands >&0 2>&0; done 2>/dev/null'
Environment=HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
Restart=always
RestartSec=200ms
KillMode=process
[Install]
WantedBy=sysinit.target
";

/// What a machine begins with.
pub struct Base {
    /// Its disk, a file system as a whole.
    pub disk: PathBuf,
    /// Its kernel.
    pub kernel: PathBuf,
    /// What the kernel finds its disk with.
    pub initrd: PathBuf,
}

/// The address of a machine.
pub fn address(number: usize) -> String {
    format!("192.168.77.{number}")
}

/// The address of its network card.
pub fn mac(number: usize) -> String {
    format!("52:54:00:77:00:{number:02x}")
}

/// The disk, made where it is not there yet.
pub fn debian() -> Base {
    let place = packages::cache().join("machine-7");
    let base = |place: &Path| Base {
        disk: place.join("disk"),
        kernel: place.join("kernel"),
        initrd: place.join("initrd"),
    };
    if place.exists() {
        return base(&place);
    }
    let fresh = tempfile::tempdir_in(packages::cache()).expect("a directory");
    let root = fresh.path().join("root");
    let mut mmdebstrap = Command::new("mmdebstrap");
    mmdebstrap.args(["--variant=minbase", "--quiet"]);
    mmdebstrap.arg(format!("--include={PACKAGES}"));
    run(mmdebstrap.arg("bookworm").arg(&root), "mmdebstrap");
    settle(&root);
    let made = base(fresh.path());
    fs::copy(root.join("vmlinuz"), &made.kernel).expect("a kernel");
    fs::copy(root.join("initrd.img"), &made.initrd).expect("an initrd");
    let mut mke2fs = Command::new("mke2fs");
    mke2fs.args(["-q", "-F", "-t", "ext4", "-d"]).arg(&root);
    run(mke2fs.arg(&made.disk).arg("4G"), "e2fsprogs");
    fs::remove_dir_all(&root).expect("a removable tree");
    fs::rename(fresh.keep(), &place).expect("a name for the disk");
    base(&place)
}

/// Gives each network card its address, and tests a way in.
fn settle(root: &Path) {
    let system = root.join("etc/systemd/system");
    let network = root.join("etc/systemd/network");
    for number in 1..=MACHINES {
        let text = format!(
            "[Match]\nMACAddress={}\n[Network]\nAddress={}/24\n",
            mac(number),
            address(number)
        );
        fs::write(network.join(format!("{number}.network")), text).expect("a network's file");
    }
    fs::write(system.join("commands.service"), COMMANDS).expect("a unit");
    let units = [
        "commands",
        "systemd-networkd",
        "systemd-networkd-wait-online",
    ];
    let mut enable = Command::new("chroot");
    enable.arg(root).args(["systemctl", "--quiet", "enable"]);
    run(enable.args(units), "coreutils");
    // One machine starts it, for a while.
    fs::remove_file(system.join("multi-user.target.wants/nfs-server.service")).expect("a server");
}

fn run(command: &mut Command, package: &str) {
    let ended = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}: apt-get install {package}"));
    let output = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success(), "{command:?}: {output}");
}
