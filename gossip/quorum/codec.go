package quorum

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/metadata"
)

// Format versions of changes and images, written as the first byte of the encoding. A gateway that meets an
// unknown version stops applying changes rather than risk misinterpreting them.
//
// Adding a field requires a new version, unless older gateways can safely ignore the field. Adding a kind of
// change does not, because decodeChange recognizes it as unknown.
const (
	changeVersion = 1
	imageVersion  = 1
)

// errNewer means that data was written by a newer version of Cistern.
var errNewer = errors.New("written by a newer version of Cistern; upgrade this gateway")

// encodeChange encodes a change for the raft log.
func encodeChange(c metadata.Change) ([]byte, error) {
	if c.Kinds() != 1 {
		return nil, fmt.Errorf("a change must have exactly one kind: %w", metadata.ErrInvalid)
	}
	b, err := encode(changeVersion, &c)
	if err == nil && len(b) > MaxChangeBytes {
		err = fmt.Errorf("%w: %d bytes, the limit is %d", ErrTooLarge, len(b), MaxChangeBytes)
	}
	return b, err
}

// decodeChange decodes a change from the raft log. It returns errNewer if only a newer version can understand
// the change, and some other error if the change is corrupt.
func decodeChange(b []byte) (c metadata.Change, err error) {
	if err := decode(b, changeVersion, &c); err != nil {
		return metadata.Change{}, fmt.Errorf("change: %w", err)
	}
	if c.Kinds() != 1 {
		return c, fmt.Errorf("change of an unknown kind: %w", errNewer)
	}
	return c, nil
}

// imageRecord is the encoding of an image in a snapshot. It uses sorted slices instead of maps so that equal
// images encode to the same bytes.
type imageRecord struct {
	Index      uint64                  `msgpack:"index"`
	Site       string                  `msgpack:"site"`
	NextID     metadata.NodeID         `msgpack:"next_id"`
	Members    []metadata.Member       `msgpack:"members"`
	Streams    []*metadata.StreamState `msgpack:"streams"`
	Drains     []drainRecord           `msgpack:"drains"`
	Bridges    []bridgeRecord          `msgpack:"bridges"`
	Clocks     []clockRecord           `msgpack:"clocks,omitempty"`
	Losses     []metadata.Loss         `msgpack:"losses,omitempty"`
	Generation uint64                  `msgpack:"generation,omitempty"`
	Salt       uint64                  `msgpack:"salt,omitempty"`
}

type drainRecord struct {
	Stream         string `msgpack:"stream"`
	Partition      int32  `msgpack:"partition"`
	metadata.Drain `msgpack:",inline"`
}

type clockRecord struct {
	Boot  string         `msgpack:"boot"`
	Clock metadata.Clock `msgpack:"clock"`
}

type bridgeRecord struct {
	Name string          `msgpack:"name"`
	Node metadata.NodeID `msgpack:"node"`
}

func encodeImage(m *metadata.Image) ([]byte, error) {
	r := imageRecord{Index: m.Index, Site: m.Site, NextID: m.NextID, Generation: m.Generation, Salt: m.Salt}
	for _, id := range slices.Sorted(maps.Keys(m.Members)) {
		r.Members = append(r.Members, m.Members[id])
	}
	for _, name := range slices.Sorted(maps.Keys(m.Streams)) {
		r.Streams = append(r.Streams, m.Streams[name])
	}
	for _, p := range slices.SortedFunc(maps.Keys(m.Drains), metadata.PartitionID.Compare) {
		r.Drains = append(r.Drains, drainRecord{p.Stream, p.Partition, m.Drains[p]})
	}
	for _, name := range slices.Sorted(maps.Keys(m.Bridges)) {
		r.Bridges = append(r.Bridges, bridgeRecord{name, m.Bridges[name]})
	}
	r.Losses = m.Losses
	for _, boot := range slices.Sorted(maps.Keys(m.Clocks)) {
		r.Clocks = append(r.Clocks, clockRecord{boot, m.Clocks[boot]})
	}
	return encode(imageVersion, &r)
}

func decodeImage(b []byte) (*metadata.Image, error) {
	var r imageRecord
	if err := decode(b, imageVersion, &r); err != nil {
		return nil, fmt.Errorf("snapshot of the metadata: %w", err)
	}
	m := metadata.NewImage()
	m.Index = r.Index
	m.Site = r.Site
	m.NextID = r.NextID
	m.Generation = r.Generation
	m.Salt = r.Salt
	for _, x := range r.Members {
		m.Members[x.ID] = x
	}
	for _, s := range r.Streams {
		if s == nil {
			return nil, errors.New("snapshot of the metadata: a stream is missing")
		}
		m.Streams[s.Config.Name] = s
	}
	for _, d := range r.Drains {
		m.Drains[metadata.PartitionID{Stream: d.Stream, Partition: d.Partition}] = d.Drain
	}
	m.Losses = r.Losses
	for _, c := range r.Clocks {
		m.Clocks[c.Boot] = c.Clock
	}
	for _, s := range r.Bridges {
		m.Bridges[s.Name] = s.Node
	}
	return m, nil
}

func encode(version byte, v any) ([]byte, error) {
	var b bytes.Buffer
	b.WriteByte(version)
	enc := msgpack.NewEncoder(&b)
	enc.UseCompactInts(true)
	err := enc.Encode(v)
	return b.Bytes(), err
}

func decode(b []byte, version byte, v any) error {
	switch {
	case len(b) == 0:
		return errors.New("empty")
	case b[0] > version:
		return fmt.Errorf("version %d, this gateway supports up to %d: %w", b[0], version, errNewer)
	case b[0] == 0:
		return fmt.Errorf("version %d: %w", b[0], errDamaged)
	}
	return msgpack.Unmarshal(b[1:], v)
}
