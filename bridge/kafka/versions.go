package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// supported lists the request versions that the client supports. The maximums are those of Kafka 2.8. Hosted
// services offer only a few old versions, so each minimum is the first version with the features that the
// client needs:
//   - Produce 3, Fetch 4: the current record batch format. zstd needs Produce 7 and Fetch 10.
//   - Metadata 1: requesting no topics. Before version 4, merely asking for a topic may create it.
//   - OffsetCommit 1, OffsetFetch 1: offsets stored in Kafka.
//   - CreateTopics 1: validate_only.
//   - InitProducerID 3: a producer can continue after its records have expired (KIP-360).
var supported = map[kmsg.Key]VersionRange{
	kmsg.Produce:           {3, 9},
	kmsg.Fetch:             {4, 12},
	kmsg.ListOffsets:       {0, 6},
	kmsg.Metadata:          {1, 11},
	kmsg.OffsetCommit:      {1, 8},
	kmsg.OffsetFetch:       {1, 7},
	kmsg.FindCoordinator:   {0, 3},
	kmsg.Heartbeat:         {0, 4},
	kmsg.DescribeGroups:    {0, 5},
	kmsg.SASLHandshake:     {1, 1},
	kmsg.ApiVersions:       {0, 3},
	kmsg.CreateTopics:      {1, 7},
	kmsg.InitProducerID:    {3, 4},
	kmsg.DescribeConfigs:   {0, 4},
	kmsg.SASLAuthenticate:  {0, 2},
	kmsg.DescribeProducers: {0, 0},
}

// required lists the requests that every drain mode needs. Use [Client.Versions] to check for the others.
var required = []kmsg.Key{kmsg.Produce, kmsg.Metadata}

// versions holds the negotiated version of each request on a connection. It is immutable after the dial.
type versions map[kmsg.Key]int16

func (v versions) versionFor(req kmsg.Request) (int16, error) {
	if v == nil { // see Open
		return req.GetVersion(), nil
	}
	key := kmsg.Key(req.Key())
	version, ok := v[key]
	if !ok {
		return 0, fmt.Errorf("%w: %s", ErrTooOld, key.Name())
	}
	return version, nil
}

// Versions returns the highest version of each request that both the client and the first reachable broker
// support. If it can't connect to any broker, it returns [ErrNoBroker] joined with the error from each
// attempt.
func (c *Client) Versions(ctx context.Context) (map[kmsg.Key]int16, error) {
	var failures []error
	for _, a := range c.addresses() {
		conn, err := c.connTo(ctx, a.node, a.addr)
		if err == nil {
			return maps.Clone(conn.versions), nil
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		failures = append(failures, err)
	}
	return nil, fmt.Errorf("%w: %w", ErrNoBroker, errors.Join(failures...))
}

// negotiate returns the highest common version of each request.
func negotiate(ctx context.Context, c *Conn) (versions, error) {
	offered, err := requestVersions(ctx, c)
	if err != nil {
		return nil, err
	}
	return chooseVersions(offered)
}

// requestVersions returns the versions that the other side supports. A broker that does not support our
// version of ApiVersions responds with version 0 (KIP-511), and the request is then repeated with version 0.
// That way a broker that is too old produces a clear error.
func requestVersions(ctx context.Context, c *Conn) ([]kmsg.ApiVersionsResponseApiKey, error) {
	for _, version := range []int16{supported[kmsg.ApiVersions].Max, supported[kmsg.ApiVersions].Min} {
		c.versions = versions{kmsg.ApiVersions: version}
		req := kmsg.NewPtrApiVersionsRequest()
		req.ClientSoftwareName = "cistern"
		req.ClientSoftwareVersion = "1"
		resp, err := do[*kmsg.ApiVersionsResponse](ctx, c, req)
		if err != nil {
			return nil, fmt.Errorf("requesting versions: %w", err)
		}
		if resp.ErrorCode == kerr.UnsupportedVersion.Code {
			continue
		}
		if err := codeError(resp.ErrorCode, "requesting versions"); err != nil {
			return nil, err
		}
		return resp.ApiKeys, nil
	}
	return nil, fmt.Errorf("%w: ApiVersions", ErrTooOld)
}

// chooseVersions returns the highest common version of each request, or an error if a required one has none.
func chooseVersions(offered []kmsg.ApiVersionsResponseApiKey) (versions, error) {
	v := commonVersions(offered, supported)
	for _, key := range required {
		if _, ok := v[key]; !ok {
			return nil, fmt.Errorf("%w: no common version of %s, this gateway supports %d to %d",
				ErrTooOld, key.Name(), supported[key].Min, supported[key].Max)
		}
	}
	// Some brokers accept the SASL requests without advertising them.
	for _, key := range []kmsg.Key{kmsg.SASLHandshake, kmsg.SASLAuthenticate} {
		if _, ok := v[key]; !ok {
			v[key] = supported[key].Min
		}
	}
	return v, nil
}

// commonVersions returns the highest common version of each request that has one.
func commonVersions(offered []kmsg.ApiVersionsResponseApiKey, supported map[kmsg.Key]VersionRange) versions {
	v := make(versions, len(supported))
	for _, o := range offered {
		s, ok := supported[kmsg.Key(o.ApiKey)]
		if ok && o.MinVersion <= s.Max && o.MaxVersion >= s.Min {
			v[kmsg.Key(o.ApiKey)] = min(o.MaxVersion, s.Max)
		}
	}
	return v
}

// readApiVersions decodes an ApiVersions response. A response with the error UNSUPPORTED_VERSION is always
// version 0.
func readApiVersions(resp *kmsg.ApiVersionsResponse, body []byte) error {
	if len(body) >= 2 && int16(binary.BigEndian.Uint16(body)) == kerr.UnsupportedVersion.Code {
		resp.Version = 0
	}
	return resp.ReadFrom(body)
}
