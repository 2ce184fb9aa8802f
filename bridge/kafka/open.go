package kafka

import (
	"context"
	"fmt"
	"net"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// VersionRange is an inclusive range of request versions.
type VersionRange struct{ Min, Max int16 }

func (v VersionRange) has(version int16) bool { return v.Min <= version && version <= v.Max }

// Open wraps the established connection nc in a [Conn], for callers that don't reach their brokers through a
// [Client]. It uses only ClientID, DialTimeout and RequestTimeout from cfg.
//
// requests lists the supported versions of each request that the caller needs. If it is empty, no versions
// are negotiated and each request is sent with the version that the caller set on it.
//
// Open returns [ErrNoCommonVersion] if there is no common version of some request, or an error from [Conn.Do]. It
// closes nc on failure.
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

// negotiateAll returns the highest common version of each request. It fails if any request has none.
func negotiateAll(ctx context.Context, c *Conn, requests map[kmsg.Key]VersionRange) (versions, error) {
	offered, err := requestVersions(ctx, c)
	if err != nil {
		return nil, err
	}
	v := commonVersions(offered, requests)
	for key, s := range requests {
		if _, ok := v[key]; !ok {
			return nil, fmt.Errorf("%w of %s, this gateway supports %d to %d", ErrNoCommonVersion, key.Name(), s.Min, s.Max)
		}
	}
	return v, nil
}
