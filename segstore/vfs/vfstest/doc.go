// Package vfstest provides file systems for tests and benchmarks. [PowerCut] loses or tears unsynced writes,
// [Faulty] injects errors, and [SlowDisk] is as slow as an SD card.
package vfstest
