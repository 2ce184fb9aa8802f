package streams

import (
	"context"
	"errors"
	"time"

	"cistern/agent/config"
	"cistern/agent/site"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Audit is the site's audit stream.
type Audit struct {
	Config  *config.Config
	Site    *site.Site
	Records *ingest.Accumulator
	Uplink  interface{ AddStream(name string) error } // see uplink.Upstream
}

// Append implements audit.Stream. It creates the stream on first use.
func (a *Audit) Append(ctx context.Context, value []byte) error {
	if _, exists := a.Site.Stream(metadata.AuditStream); !exists {
		if len(a.Site.Image().Streams) == 0 { // any stream would end its wait for bootstrap_expect gateways
			return errors.New("the site is still forming")
		}
		c, _ := a.Config.Stream(metadata.AuditStream)
		c.FirstTarget = a.Config.FirstTarget(&c)
		if err := a.Site.CreateTable(ctx, c); err != nil {
			return err
		}
		if err := a.Uplink.AddStream(c.Name); err != nil {
			return err
		}
	}
	g := &a.Config.Gateway
	r := batch.Record{Key: []byte(metadata.AuditStream + "/" + g.Site + "/" + g.Name), Value: value, Timestamp: time.Now().UnixMilli()}
	return a.Records.Commit(ctx, metadata.PartitionID{Stream: metadata.AuditStream}, &r)
}
