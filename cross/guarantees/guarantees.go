// Package guarantees names the exceptions in docs/guarantees.md, for test oracles.
//
// An oracle accepts a lost, duplicated or reordered record only under one of these names, and only for the records that
// the exception's cause has affected. It never excuses a whole run. A test keeps the names equal to the page's rows.
package guarantees

// Exception is the name of a row in docs/guarantees.md.
type Exception string

// All lists every exception.
var All []Exception

func define(name string) Exception {
	All = append(All, Exception(name))
	return Exception(name)
}

// Exceptions to "no acknowledged record is lost".
var (
	AllCopiesDestroyed = define("all-copies-destroyed")
	OnlyDiskLied       = define("only-disk-lied")
)

// Exceptions to "no record arrives twice".
var (
	DeviceResends = define("device-resends")
)

// Exceptions to "records arrive in order".
var (
	ParkedOrder = define("parked-order")
)
