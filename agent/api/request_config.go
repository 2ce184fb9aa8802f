package api

import (
	"context"
	"net/url"
	"time"

	"cistern/agent/config/configdata"
	"cistern/gossip/base/fault"
)

// maxDocumentBytes limits the size of a request that contains a configdata.Document.
const maxDocumentBytes = 4 << 20

// Admin requests for the site config: see package siteconfig. A standalone gateway accepts them too.
var (
	// GetSiteConfig returns the site's config documents, without the contents of their files, and the gateways'
	// reports.
	GetSiteConfig = query[*configdata.Site](Route{Pattern: "GET /api/v1/config", Unsupported: ErrNoSiteConfig})
	// ValidateSiteConfig checks the configuration that this gateway would have with a document. It
	// changes nothing.
	ValidateSiteConfig = endpoint[configdata.Document, Validation](Route{Pattern: "POST /api/v1/config/validate", Unsupported: ErrNoSiteConfig, MaxBytes: maxDocumentBytes, ReadOnly: true, Unaudited: true})
	// ProposeSiteConfig starts rolling out a document to all gateways. The contents of files that the site
	// already has may be omitted.
	ProposeSiteConfig = action[Proposal](Route{Pattern: "POST /api/v1/config/propose", Unsupported: ErrNoSiteConfig, MaxBytes: maxDocumentBytes})
	// CheckRollout runs the health check for the proposed document.
	CheckRollout = query[RolloutHealth](Route{Pattern: "GET /api/v1/config/health", Unsupported: ErrNoSiteConfig})
	// CommitSiteConfig commits the proposed document if it passes the health check. The request is the same
	// document, marked as committed and signed in that form.
	CommitSiteConfig = action[configdata.Document](Route{Pattern: "POST /api/v1/config/commit", Unsupported: ErrNoSiteConfig, MaxBytes: maxDocumentBytes})
	// CancelSiteConfig rolls a revision back.
	CancelSiteConfig = action[configdata.Cancellation](Route{Pattern: "POST /api/v1/config/cancel", Unsupported: ErrNoSiteConfig})
	// GetBackup returns the site's configuration and users, with their secrets.
	GetBackup = endpoint[struct{}, *Backup](Route{Pattern: "POST /api/v1/backup", Unsupported: ErrNoSiteConfig, ReadOnly: true})
	// PrepareRestore returns the same as GetBackup, in order to compare the site with a backup. It has its own
	// name so that the audit log shows the difference.
	PrepareRestore = endpoint[struct{}, *Backup](Route{Pattern: "POST /api/v1/restore/prepare", Unsupported: ErrNoSiteConfig, ReadOnly: true})
)

// ErrNoSiteConfig is returned by a gateway that does not serve site config requests.
var ErrNoSiteConfig = fault.Conflict.Errorf("this gateway has no site config")

// Validation is the result of ValidateSiteConfig.
type Validation struct {
	Errors      configdata.Errors `json:"errors,omitempty"`
	SideEffects []string          `json:"side_effects,omitempty"` // on stored messages; a rollback does not undo them
}

// Proposal is the request of ProposeSiteConfig.
type Proposal struct {
	configdata.Document
	Force bool   `json:"force,omitempty"` // require only that the gateways run it
	Label string `json:"label,omitempty"` // see configdata.Outcome
}

// RolloutHealth is the result of CheckRollout.
type RolloutHealth struct {
	Missing           string `json:"missing,omitempty"`            // why the document can't be committed yet; "" if it can
	Watching          bool   `json:"watching,omitempty"`           // the only reason is that the check needs more time
	UpstreamUnchecked bool   `json:"upstream_unchecked,omitempty"` // no gateway was connected to the upstream before the change
}

// Layers returns the inputs to the gateway's effective configuration. See [Client] for the possible errors.
func (c *Client) Layers(ctx context.Context) (configdata.Layers, error) {
	return read[configdata.Layers](ctx, c, "/api/v1/config/layers", url.Values{})
}

// Backup is the content of a backup. Package backup reads and writes it as an archive.
type Backup struct {
	Manifest BackupManifest      `json:"manifest"`
	Config   configdata.Snapshot `json:"config"`
	Users    []byte              `json:"users"` // a password file, with the names of removed users
	Local    []configdata.Text   `json:"local"`
}

// BackupManifest describes a backup.
type BackupManifest struct {
	Format  int       `json:"format"`
	Site    string    `json:"site"`
	Gateway string    `json:"gateway"`
	Time    time.Time `json:"time"`
}
