package api

// Dismiss clears the warnings about records that were lost, or may have been lost, and about devices
// that have stopped.
var Dismiss = endpoint[DismissRequest, DismissResponse](Route{Pattern: "POST /api/v1/dismiss"})

// DismissLocal clears the warnings about losses on the gateway's own disk. Dismiss sends it to the site's
// other gateways.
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
