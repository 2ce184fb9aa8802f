package metadata

import "context"

// Quorum maintains the metadata of a site. Package quorum implements it with raft, and package standalone for
// a standalone gateway.
type Quorum interface {
	// Image returns the metadata with all the changes that this gateway has applied. The caller must not
	// modify it.
	Image() *Image
	// Watch returns a channel that is signaled when Image or Leader changes, and a function that stops the
	// watch.
	Watch() (changed <-chan struct{}, cancel func())
	// Propose submits a change and returns the controller's response. A rejection is reported by
	// [Result.Err]. If Propose itself returns an error, the change may or may not have been applied.
	Propose(context.Context, Change) (Result, error)
	// Leader returns the gateway that sequences the changes, or "" if none is known.
	Leader() (name string, self bool)
}
