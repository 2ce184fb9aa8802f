// Package bundle collects the state of a gateway into one archive for a support request. The entry point is
// [Write].
package bundle
