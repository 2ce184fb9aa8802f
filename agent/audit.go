package agent

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

func (a *Agent) openAudit() error {
	g := &a.config.Gateway
	a.audit = audit.Open(audit.Config{Data: g.Data, Site: g.Site, Gateway: g.Name, Clock: a.clock.Check, Append: a.appendAudit, Logger: a.log})
	a.auditedFiles = a.audit.WatchFiles(auditedFiles(&a.config))
	return nil
}

// auditedFiles returns the local files that configure the gateway or control access to it. The password file
// is left out because the user store reports changes to it.
func auditedFiles(c *config.Config) (paths []string) {
	for _, t := range c.Layers().Local {
		paths = append(paths, t.Name)
	}
	for _, f := range c.Files() {
		decidesAccess := strings.HasSuffix(f.Key, ".acl_file") || f.Key == "site.key_file" || f.Key == "status.password_file"
		if decidesAccess && !siteconfig.HasFile(c.Gateway.Data, f.Path) {
			paths = append(paths, f.Path)
		}
	}
	return paths
}

// appendAudit implements audit.Config.Append. It creates the stream on first use.
func (a *Agent) appendAudit(ctx context.Context, value []byte) error {
	if _, exists := a.site.Stream(metadata.AuditStream); !exists {
		if len(a.site.Image().Streams) == 0 { // any stream would end its wait for bootstrap_expect gateways
			return errors.New("the site is still forming")
		}
		c, _ := a.config.Stream(metadata.AuditStream)
		c.FirstTarget = a.config.FirstTarget(&c)
		if err := a.site.CreateTable(ctx, c); err != nil {
			return err
		}
		if err := a.upstream.AddStream(c.Name); err != nil {
			return err
		}
	}
	g := &a.config.Gateway
	r := batch.Record{Key: []byte(metadata.AuditStream + "/" + g.Site + "/" + g.Name), Value: value, Timestamp: time.Now().UnixMilli()}
	return a.ingest.Commit(ctx, metadata.PartitionID{Stream: metadata.AuditStream}, &r)
}

// auditImport implements users.Config.OnImport.
func (a *Agent) auditImport(set, removed []string) {
	add := func(names audit.Users) {
		a.audit.Add(audit.Record{Via: audit.ViaFiles, Who: "gateway " + a.config.Gateway.Name, Action: "users.import", Details: names, Result: audit.OK})
	}
	const namesPerRecord = 1000
	for names := range slices.Chunk(set, namesPerRecord) {
		add(audit.Users{Set: names})
	}
	for names := range slices.Chunk(removed, namesPerRecord) {
		add(audit.Users{Removed: names})
	}
}

// auditInvited records that a joining gateway is fetching the site's key and files.
func (a *Agent) auditInvited(to net.Addr) {
	from, _, _ := net.SplitHostPort(to.String())
	a.audit.Add(audit.Record{Via: audit.ViaSitePort, Who: "holder of an invitation", From: from, Action: "site.invite.fetch", Result: audit.Started})
}

// auditJoin records that a gateway has become a member, with or without an invitation.
func (a *Agent) auditJoin(m metadata.Member) {
	from, _, _ := net.SplitHostPort(m.Address)
	a.audit.Add(audit.Record{Via: audit.ViaSitePort, Who: "gateway " + m.Name, From: from, Action: "site.join", Result: audit.OK})
}
