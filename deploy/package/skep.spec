# Packs the files of the Debian package as an .rpm. deploy/package/release defines skep_version and skep_files.

# The binary is stripped already, and may be for another architecture.
%global __os_install_post %{nil}
%global _build_id_links none

Name: skep
Version: %{skep_version}
Release: 1
Summary: A clustered container scheduler in one binary
License: Apache-2.0
Recommends: ca-certificates
Requires(pre): /usr/sbin/groupadd
AutoReqProv: no

%description
skep runs containers as services on a cluster of Linux machines, with Docker Swarm's commands and stack files.

%install
cp -a "%{skep_files}/." "%{buildroot}"
mv "%{buildroot}/usr/share/zsh/vendor-completions" "%{buildroot}/usr/share/zsh/site-functions"

%pre
# An upgrade does not undo the removal of the group.
[ "$1" != 1 ] || /usr/sbin/groupadd --system --force skep

%post
if [ "$1" = 1 ] && command -v systemctl >/dev/null; then
    systemctl --quiet enable skep.service
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    if [ "$1" = 1 ]; then
        systemctl start skep.service
    else
        systemctl try-restart skep.service
    fi
fi

%preun
# Containers keep running, and /var/lib/skep stays.
if [ "$1" = 0 ] && command -v systemctl >/dev/null; then
    systemctl --quiet disable skep.service || :
    [ ! -d /run/systemd/system ] || systemctl stop skep.service || :
fi

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload

%files
%defattr(-,root,root,-)
%dir /etc/skep
%config(noreplace) /etc/skep/skep.toml
/usr/bin/skep
/usr/lib/systemd/system/skep.service
/usr/share/bash-completion/completions/skep
/usr/share/doc/skep
/usr/share/fish/vendor_completions.d/skep.fish
/usr/share/man/man1/*
/usr/share/zsh/site-functions/_skep
