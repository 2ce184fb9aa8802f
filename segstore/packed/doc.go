// Package packed reads and writes packed files. A packed file is immutable and holds consecutive record batches of one
// partition, byte for byte as they were appended:
//
//	header │ block │ block │ … │ index │ copy of the header
//
// Each block is compressed (zstd, RFC 8878) and checksummed on its own, so damage costs only the records of the blocks
// that it touches. Everything else is stored twice: the header at both ends, and each index entry in front of its block.
//
// [Writer] makes a file. [ReadHeader], [Header.ReadIndex] and [Header.ReadBlock] read it. The package does not know
// when a file is written or whether its records are still part of their log: package segstore decides that, and its
// README.md has the byte layout.
package packed
