//! Memory budget for image pulls, independent of image size: concurrent layers times memory per layer.
//!
//! A zstd layer with a window above [`Window::Usual`] is the exception: it is unpacked after the download, by a child
//! process that may use 120 MiB more, one such child per node. Archives and file systems that a user streams in get the
//! large window from the start, since a stream cannot be read twice.

use super::unpack::Window;

/// Concurrent layer downloads per image.
pub(super) const LAYERS_PER_IMAGE: usize = 3;
/// Concurrent layer downloads per node: two images do not block each other, and slow downloads yield to a third.
pub(super) const LAYERS_PER_NODE: usize = 2 * LAYERS_PER_IMAGE;

/// Bytes buffered per layer between network and disk.
pub(super) const BUFFER_BYTES: usize = 1 << 20;
/// Chunks buffered per layer between network and disk, since small chunks have overhead too.
pub(super) const BUFFER_CHUNKS: usize = 256;
/// Bytes buffered per layer by its connection: the stream window between nodes. A registry connection buffers 0.4 MiB.
const CONNECTION_BYTES: usize = 1 << 20;

/// Maximum daemon memory for one image pull.
const DAEMON_MEMORY: usize = LAYERS_PER_IMAGE * (BUFFER_BYTES + CONNECTION_BYTES);
/// Maximum memory of the child processes that unpack one image, enforced by the kernel. Each actually uses the window
/// (8 MiB, or 32 KiB for gzip), 0.5 MiB of buffers and the program's variables.
const UNPACKER_MEMORY: u64 = LAYERS_PER_IMAGE as u64 * Window::Usual.memory();

const _: () = assert!(DAEMON_MEMORY == 6 << 20);
const _: () = assert!(UNPACKER_MEMORY == 96 << 20);
