package agent

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"

	"cistern/firmware/board"
)

// shortID returns eight hex digits that follow from text.
func shortID(text string) string {
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%x", sum[:4])
}

// newInstanceID returns the ID of this data folder on this computer. Copies of a card share the store ID, and run on other
// hardware or in another folder.
func (a *Agent) newInstanceID() string {
	folder, _ := filepath.Abs(a.config.Gateway.Data) // "" without a working directory
	return shortID(fmt.Sprintf("%x %s %s", a.store.ID(), board.HardwareID("/"), folder))
}

// reportID returns status.Report.ID. Names are unique on a site, so a member with a new card keeps its row at the centre.
func (a *Agent) reportID() string {
	if a.site != nil {
		if id := a.site.Quorum.Site(); id != "" {
			return shortID(id)
		}
	}
	return a.instanceID
}

// origin implements message.Origin. Copies of a card share the store ID, but have other names.
func (a *Agent) origin() string {
	if a.site != nil {
		if id := a.site.Quorum.Site(); id != "" {
			return id
		}
	}
	return fmt.Sprintf("%x/%s", a.store.ID(), a.config.Gateway.Name)
}
