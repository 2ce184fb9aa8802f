package api

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"time"
)

// Admin requests for a gateway that runs from the Debian package. See upgrade.System for details.
var (
	// GetUpgradeState returns the gateway's package and its last upgrade.
	GetUpgradeState = query[*UpgradeState](Route{Pattern: "GET /api/v1/upgrade", Unavailable: ErrNoPackage})
	// UpgradeRoute is the route of Client.SendUpgrade.
	UpgradeRoute = declare(Route{Pattern: "POST /api/v1/upgrade"})
	// GetFlow returns the site's current traffic, for use as InstallRequest.Before. Like the other requests for
	// upgrades, it needs a gateway that runs as the service of the Debian package.
	GetFlow = query[*Flow](Route{Pattern: "GET /api/v1/flow", Unavailable: ErrNoPackage})
	// InstallUpgrade starts the rollout of the uploaded package, which restarts the gateway.
	InstallUpgrade = action[InstallRequest](Route{Pattern: "POST /api/v1/upgrade/install", Unavailable: ErrNoPackage})
)

// UpgradeState describes the package that a gateway runs from, and its last upgrade.
type UpgradeState struct {
	Package
	Gateway string         `json:"gateway"`
	Last    UpgradeAttempt `json:"last,omitzero"`
	Missing []string       `json:"missing,omitempty"` // conditions for committing the upgrade that the gateway does not meet
}

// InstallRequest is the request of InstallUpgrade.
type InstallRequest struct {
	Version string `json:"version"`
	Before  *Flow  `json:"before,omitempty"` // the traffic that the new version must sustain; nil means the current traffic
}

// SendUpgrade uploads a package of size bytes and returns once the gateway has verified it: see
// upgrade.System.Receive. It returns [ErrNoPackage] if the gateway does not run from the Debian package, or
// one of the errors listed at [Client].
func (c *Client) SendUpgrade(ctx context.Context, file io.Reader, size int64, signature string) error {
	q := url.Values{"signature": {signature}}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://cistern/api/v1/upgrade?"+q.Encode(), file)
	if err != nil {
		return err
	}
	r.ContentLength = size
	r.Header.Set("Content-Type", "application/octet-stream")
	r.Header.Set("Expect", "100-continue") // don't upload the file if the server rejects the upgrade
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
	// Installation is only set by upgrade.System.Installed. It differs on each gateway, and after each
	// installation or rollback.
	Installation string `json:"installation,omitempty"`
}

// UpgradeAttempt is the installer's record of an upgrade.
//
// Its JSON is stored by the installer, so the keys must not change.
type UpgradeAttempt struct {
	ID      string    `json:"id"` // differs for each attempt
	Version string    `json:"version"`
	Result  string    `json:"result"`
	Reason  string    `json:"why,omitempty"` // why it was rolled back
	At      time.Time `json:"at"`            // time of the result
}

// ErrNoPackage is returned by a gateway that has no upgrade.System.
var ErrNoPackage = errors.New("this gateway does not run as the service of the Debian package: replace its binary or container instead")

// Results of an UpgradeAttempt.
const (
	AttemptRunning    = "trying"
	AttemptCommitted  = "good"
	AttemptRolledBack = "rolled back" // also if the package was never installed
)
