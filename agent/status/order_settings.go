package status

import (
	"errors"

	"cistern/agent/settings"
)

// Orders for the settings of a site: see package settings. A gateway on its own takes them as well.
var (
	// GetSettings returns the documents of the site, without the contents of their files, and the gateways' reports.
	GetSettings = query[*settings.Site](route{pattern: "GET /config", unavailable: errNoSettings})
	// ProposeSettings begins the trial of a document on all gateways. Files that the site has may lack their content.
	ProposeSettings = action[settings.Document](route{pattern: "POST /config/propose", unavailable: errNoSettings, bytesMax: 4 << 20})
	// ConfirmSettings ends the trial of the proposed document, which every gateway keeps. The request is that document with
	// Confirmed set, and a proof for this.
	ConfirmSettings = action[settings.Document](route{pattern: "POST /config/confirm", unavailable: errNoSettings, bytesMax: 4 << 20})
	// CancelSettings ends the trial of a revision: the gateways return to their former settings.
	CancelSettings = action[settings.Cancellation](route{pattern: "POST /config/cancel", unavailable: errNoSettings})
)

var errNoSettings = errors.New("this gateway has no settings of a site")
