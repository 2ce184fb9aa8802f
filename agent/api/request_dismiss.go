package api

// Dismiss clears the warnings about records that were lost, or may have been lost or duplicated, and about devices
// that have stopped: see Code.IsDismissible.
var Dismiss = endpoint[DismissRequest, DismissResponse](Route{Pattern: "POST /api/v1/dismiss"})

// DismissLocal is the part of Dismiss that each of the site's other gateways executes for the losses on its
// own disk.
var DismissLocal = endpoint[DismissRequest, DismissResponse](Route{Pattern: "POST /api/v1/dismiss/local", BetweenGateways: true})

// DismissRequest is the request of Dismiss.
type DismissRequest struct {
	DryRun bool `json:"dry_run,omitempty"` // only list the warnings
}

// DismissResponse is the result of Dismiss.
type DismissResponse struct {
	Warnings list[ActiveWarning] `json:"warnings"` // the warnings that were cleared
	Failed   list[string]        `json:"failed"`   // gateways whose own warnings were not cleared, each with the reason
}
