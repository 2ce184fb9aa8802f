// Package packed reads and writes packed files. A packed file is immutable and holds consecutive record batches of one
// partition, byte for byte as they were appended:
//
//	header │ block │ block │ … │ index │ copy of the header
//
// Each block is compressed (zstd, RFC 8878) and checksummed separately, so corruption loses only the records
// in the affected blocks. Everything else is stored twice: the header appears at both ends of the file, and
// each index entry also precedes its block.
//
// [Writer] creates a file, and [ReadHeader], [Header.ReadIndex] and [Header.ReadBlock] read it. This package
// does not know when a file is written or whether its records are still part of their log. Package segstore
// decides that, and its README.md describes the byte layout.
package packed
