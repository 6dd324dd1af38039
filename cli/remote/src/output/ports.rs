//! Shows published ports in a cell, with consecutive ones as a range, as Docker does. Pure.

/// A run of ports such as `*:80-81->8080-8081/tcp`.
struct Run<'a> {
    /// The address or mode, and the protocol.
    kind: (&'a str, &'a str),
    /// Published port and target.
    first: (u32, u32),
    last: (u32, u32),
}

impl<'a> Run<'a> {
    fn read(port: &'a str) -> Option<Self> {
        let (outside, inside) = port.split_once("->")?;
        let ((place, published), (target, protocol)) =
            (outside.rsplit_once(':')?, inside.split_once('/')?);
        let first = (
            published.parse::<u16>().ok()?.into(),
            target.parse::<u16>().ok()?.into(),
        );
        Some(Self {
            kind: (place, protocol),
            first,
            last: first,
        })
    }

    fn is_continued_by(&self, next: &Self) -> bool {
        next.kind == self.kind && next.first == (self.last.0 + 1, self.last.1 + 1)
    }
}

/// Joins ports that are written as `*:8080->80/tcp`.
pub(crate) fn joined(ports: &[String]) -> String {
    let mut cells = Vec::new();
    let mut rest = ports.iter().map(|port| (port, Run::read(port))).peekable();
    while let Some((port, run)) = rest.next() {
        let Some(mut run) = run else {
            cells.push(port.clone());
            continue;
        };
        while let Some((_, Some(next))) =
            rest.next_if(|it| it.1.as_ref().is_some_and(|it| run.is_continued_by(it)))
        {
            run.last = next.last;
        }
        let (Run { first, last, .. }, (place, protocol)) = (&run, run.kind);
        cells.push(match first == last {
            true => port.clone(),
            false => format!(
                "{place}:{}-{}->{}-{}/{protocol}",
                first.0, last.0, first.1, last.1
            ),
        });
    }
    cells.join(", ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn consecutive_ports_are_a_range() {
        let ports = [
            "*:80->90/tcp",
            "*:81->91/tcp",
            "*:82->92/tcp",
            "*:83->93/udp",
            "*:84->80/udp",
            "53/udp",
        ];
        assert_eq!(
            super::joined(&ports.map(str::to_owned)),
            "*:80-82->90-92/tcp, *:83->93/udp, *:84->80/udp, 53/udp"
        );
    }
}
