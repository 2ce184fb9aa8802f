// Package rolling drives an upgrade from the operator's side: it sends a package to a gateway and waits until
// the gateway has committed it or rolled it back. Package upgrade is the gateway's side.
//
// [Gateway] upgrades one gateway. [Site] upgrades all gateways of a site, one at a time: it evacuates each
// gateway before its restart, and continues only while all others are alive and every replica is in sync.
package rolling

import "io"

// Progress receives the progress of an upgrade.
type Progress interface {
	// Logf reports one step, as a line without a trailing newline.
	Logf(format string, args ...any)
	// StartUpload reports that a file of size bytes is about to be sent to a gateway.
	StartUpload(gateway string, size int64) Upload
}

// Upload receives a copy of the bytes that are sent to a gateway. Write may be called from another goroutine,
// even after End.
type Upload interface {
	io.Writer
	// End reports that the upload has finished or failed.
	End()
}
