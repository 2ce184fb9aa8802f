package api

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"time"
)

// Orders for a gateway that runs from the Debian package. upgrade.System explains them.
var (
	// GetUpdateState returns the gateway's package and its last update.
	GetUpdateState = query[*UpdateState](Route{Pattern: "GET /upgrade", Unavailable: ErrNoPackage})
	// UpgradeRoute is the route of Client.SendUpdate.
	UpgradeRoute = declare(Route{Pattern: "POST /upgrade"})
	// GetFlow returns what flows through the site now, for InstallOrder.Before.
	GetFlow = query[*Flow](Route{Pattern: "GET /flow", Unavailable: ErrNoPackage})
	// InstallUpdate begins the trial of the package that was sent. The gateway restarts.
	InstallUpdate = action[InstallOrder](Route{Pattern: "POST /upgrade/install", Unavailable: ErrNoPackage})
)

// UpdateState is the package that a gateway runs from, and its last update.
type UpdateState struct {
	Package
	Gateway string         `json:"gateway"`
	Last    UpgradeAttempt `json:"last,omitzero"`
	Missing []string       `json:"missing,omitempty"` // conditions for the end of a trial that the gateway does not meet
}

// InstallOrder is the request of InstallUpdate.
type InstallOrder struct {
	Version string `json:"version"`
	Before  *Flow  `json:"before,omitempty"` // what has to flow with the new version; nil for what flows now
}

// SendUpdate sends a package of size bytes, and returns when the gateway has verified it: see upgrade.System.Receive.
// It returns [ErrNoPackage] if the gateway does not run from the Debian package, and otherwise the errors of any [Client] request.
func (c *Client) SendUpdate(ctx context.Context, file io.Reader, size int64, signature string) error {
	q := url.Values{"signature": {signature}}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://cistern/upgrade?"+q.Encode(), file)
	if err != nil {
		return err
	}
	r.ContentLength = size
	r.Header.Set("Expect", "100-continue") // a server that refuses the update does not get the file
	body, err := c.do(r)
	if err != nil {
		return err
	}
	return body.Close()
}

// Package identifies a Debian package of Cistern.
type Package struct {
	Version      string `json:"version"`      // in Debian's format
	Architecture string `json:"architecture"` // armhf, arm64 or amd64
	// Installation is only set by upgrade.System.Installed. It differs on each gateway, and after each installation or rollback.
	Installation string `json:"installation,omitempty"`
}

// UpgradeAttempt is the installer's record of an update.
//
// Its JSON is stored by the installer, so the keys must not change.
type UpgradeAttempt struct {
	ID      string    `json:"id"` // differs for each attempt
	Version string    `json:"version"`
	Result  string    `json:"result"`
	Reason  string    `json:"why,omitempty"` // the reason of a rollback
	At      time.Time `json:"at"`            // of the result
}

// ErrNoPackage is the error of a gateway that has no upgrade.System.
var ErrNoPackage = errors.New("this gateway does not run as the service of the Debian package: replace its program or container instead")

// Results of an UpgradeAttempt.
const (
	AttemptRunning    = "trying"
	AttemptCommitted  = "good"
	AttemptRolledBack = "rolled back" // also if the package was never installed
)
