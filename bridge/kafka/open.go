package kafka

import (
	"context"
	"fmt"
	"net"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// VersionRange is a range of versions of a request, from Min to Max inclusive.
type VersionRange struct{ Min, Max int16 }

func (v VersionRange) has(version int16) bool { return v.Min <= version && version <= v.Max }

// Open returns a Conn on the established connection nc, for users that don't reach
// their brokers through a Client. requests has the supported versions of each request
// that is needed. If the other side lacks one of them, Open fails with ErrVersions.
// Without requests, none are checked, and each is sent in the version that the caller has set.
// Of cfg it uses ClientID, DialTimeout and RequestTimeout. nc is closed on failure.
func Open(ctx context.Context, nc net.Conn, node int32, addr string, cfg Config, requests map[kmsg.Key]VersionRange) (*Conn, error) {
	d := cfg.withDefaults()
	ctx, cancel := context.WithTimeout(ctx, d.DialTimeout)
	defer cancel()
	conn := newConn(nc, node, addr, &d)
	if len(requests) == 0 {
		return conn, nil
	}
	v, err := negotiateAll(ctx, conn, requests)
	if err != nil {
		conn.Close()
		<-conn.Done()
		return nil, fmt.Errorf("broker %s: %w", conn.name(), err)
	}
	conn.versions = v
	return conn, nil
}

// negotiateAll returns the common version of every request, or an error if there is none for one of them.
func negotiateAll(ctx context.Context, c *Conn, requests map[kmsg.Key]VersionRange) (versions, error) {
	offered, err := requestVersions(ctx, c)
	if err != nil {
		return nil, err
	}
	v := common(offered, requests)
	for key, s := range requests {
		if _, ok := v[key]; !ok {
			return nil, fmt.Errorf("%w of %s, this gateway supports %d to %d", ErrVersions, key.Name(), s.Min, s.Max)
		}
	}
	return v, nil
}
