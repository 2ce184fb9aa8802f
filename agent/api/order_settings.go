package api

import (
	"context"
	"errors"
	"net/http"
	"net/url"

	"cistern/agent/admin/backup"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
)

// maxDocumentBytes is the size of a request with a settings.Document.
const maxDocumentBytes = 4 << 20

// Admin requests for the site config: see package settings. A standalone gateway takes them as well.
var (
	// GetSettings returns the documents of the site, without the contents of their files, and the gateways' reports.
	GetSettings = query[*siteconfig.Site](route{pattern: "GET /config", unavailable: errNoSettings})
	// ValidateSettings returns the errors that this gateway's configuration would have with a document. It changes nothing.
	ValidateSettings = order[siteconfig.Document, config.Errors](route{pattern: "POST /config/validate", unavailable: errNoSettings, bytesMax: maxDocumentBytes, audit: notAudited})
	// ProposeSettings begins the rollout of a document to all gateways. Files that the site has may lack their content.
	ProposeSettings = action[Proposal](route{pattern: "POST /config/propose", unavailable: errNoSettings, bytesMax: maxDocumentBytes})
	// CheckRollout runs the health check for the proposed document.
	CheckRollout = query[RolloutHealth](route{pattern: "GET /config/health", unavailable: errNoSettings})
	// ConfirmSettings commits the proposed document if it passes the health check. The request is that document with Confirmed set,
	// and a signature for this.
	ConfirmSettings = action[siteconfig.Document](route{pattern: "POST /config/confirm", unavailable: errNoSettings, bytesMax: maxDocumentBytes})
	// CancelSettings rolls a revision back.
	CancelSettings = action[siteconfig.Cancellation](route{pattern: "POST /config/cancel", unavailable: errNoSettings})
	// GetBackup returns the site's configuration and users, with their secrets.
	GetBackup = order[struct{}, *backup.Backup](route{pattern: "POST /backup", unavailable: errNoSettings})
	// PrepareRestore is GetBackup for the comparison with a backup. It has a name of its own for the audit log.
	PrepareRestore = order[struct{}, *backup.Backup](route{pattern: "POST /restore/prepare", unavailable: errNoSettings})
)

var errNoSettings = errors.New("this gateway has no settings of a site")

// Proposal is the request of ProposeSettings.
type Proposal struct {
	siteconfig.Document
	Force bool `json:"force,omitempty"` // the gateways only have to run it
}

// RolloutHealth is the result of CheckRollout.
type RolloutHealth struct {
	Missing             string `json:"missing,omitempty"`            // why the document can't be committed yet; "" if it can
	IsUpstreamUnchecked bool   `json:"upstream_unchecked,omitempty"` // no gateway was connected to it before the change
}

// Layers returns the inputs of the gateway's effective configuration.
func (c *Client) Layers(ctx context.Context) (config.Layers, error) {
	return read[config.Layers](ctx, c, "/config/layers", url.Values{})
}

func (s *Server) layers(w http.ResponseWriter, _ *http.Request) {
	if s.Layers == nil {
		writeJSON(w, http.StatusConflict, errorBody{errNoSettings.Error()})
		return
	}
	writeJSON(w, http.StatusOK, s.Layers())
}
