package agent

import (
	"cistern/segstore/table"
)

// shares is the table of shared subscriptions. It implements fanout.Site.
type shares struct {
	*table.Table
	a *Agent
}

// Gateways implements fanout.Site.
func (s *shares) Gateways() (self string, alive []string) {
	self = s.a.config.Gateway.Name
	if s.a.site == nil {
		return self, []string{self}
	}
	return self, s.a.site.Alive()
}
