//! Names of earlier releases, forwarded to what replaces them.

// Moved and renamed items, by the module that had them.
