package metadata

import "context"

// Quorum keeps the metadata of a site. Package quorum implements it with raft, and package solo for a gateway on its own.
type Quorum interface {
	// Image returns the metadata with all changes that this gateway has applied. Do not modify it.
	Image() *Image
	// Watch returns a channel that gets a value after Image or Leader has changed, and a function that ends the subscription.
	Watch() (changed <-chan struct{}, cancel func())
	// Propose returns the controller's answer to a change. After an error the change may be made or not.
	Propose(context.Context, Change) (Result, error)
	// Leader returns the gateway that orders the changes, or "" if none is known.
	Leader() (name string, self bool)
}
