package ingest

import (
	"context"

	"cistern/gossip/base/quota"
	"cistern/segstore/batch"
)

// Sender is a context for Append that names the client. A client that sends more than flash can take keeps the memory for
// records at its limit. So each Sender may exceed that limit by a little. Then only the greedy client waits, or loses QoS 0
// messages.
type Sender struct {
	context.Context
	Holder quota.Holder
	Client string
}

// Bytes by which records may exceed the limit of a collector.
const (
	clientOverdraft = 32 << 10
	holderOverdraft = 256 << 10
	overdraftMax    = 512 << 10

	recordOverhead = 64 // besides its key, value and headers
)

// overdraft has the bytes beyond the limit, by their senders. Senders without any have no entry.
type overdraft map[account]int

// account is a client, a holder with all its clients, or all holders.
type account struct {
	limit  int
	holder quota.Holder
	client string
}

// draw is a record beyond the limit.
type draw struct {
	accounts [3]account
	bytes    int
}

// drawFor returns the draw for a record, or nil if its sender has to wait.
func (o overdraft) drawFor(ctx context.Context, r *batch.Record) *draw {
	s, ok := ctx.(*Sender)
	if !ok {
		return nil
	}
	d := draw{[...]account{{clientOverdraft, s.Holder, s.Client}, {limit: holderOverdraft, holder: s.Holder}, {limit: overdraftMax}},
		recordOverhead + len(r.Key) + len(r.Value)}
	for _, h := range r.Headers {
		d.bytes += len(h.Key) + len(h.Value)
	}
	for _, x := range d.accounts {
		if o[x]+d.bytes > x.limit {
			return nil
		}
	}
	return &d
}

// add adds draws with the sign 1, and removes them with -1.
func (o overdraft) add(sign int, draws ...*draw) {
	for _, d := range draws {
		for _, x := range d.accounts {
			o[x] += sign * d.bytes
			if o[x] == 0 {
				delete(o, x)
			}
		}
	}
}
