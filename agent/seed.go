package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"cistern/agent/part"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/retained"
	"cistern/bridge/record"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/table"
)

// SeedFile is in the data folder until the gateway has stored the retained messages in it.
const SeedFile = "retained-seed.json"

// Seed has retained messages that are in no log: those of a former broker, and those of this gateway before it joined its site.
type Seed struct {
	At       time.Time // expiry intervals begin here
	Replaces bool      // the broker has served the devices after this gateway, so its messages are newer
	Packets  [][]byte  // each a byte with the QoS, and the body of an MQTT 5 PUBLISH with QoS 0

	Own map[string][]byte `json:",omitempty"` // the messages that this gateway had on its own: see saveRetained
}

// NewSeed returns the seed with these messages. It returns an error if a gateway has no room for them.
func NewSeed(messages []packet.Publish) (*Seed, error) {
	s := &Seed{At: time.Now()}
	for _, p := range messages {
		qos := p.QoS
		p.QoS = 0
		whole := p.AppendTo(nil, packet.V5)
		last := 1 // of the remaining length
		for whole[last] >= 0x80 {
			last++
		}
		whole[last] = qos
		s.Packets = append(s.Packets, whole[last:])
	}
	if err := retained.CheckSeed(s.messages()); err != nil {
		return nil, err
	}
	return s, nil
}

// Write writes the seed to a data folder. The gateway stores it at its next start, before devices can connect.
// The gateway's own messages, which may still wait there for its site, stay.
func (s *Seed) Write(data string) error {
	path := filepath.Join(data, SeedFile)
	if previous, _ := readSeed(path); s.Own == nil {
		s.Own = previous.Own
	}
	return atomicfile.Write(path, func(f *os.File) error { return json.NewEncoder(f).Encode(s) })
}

func readSeed(path string) (s Seed, err error) {
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &s)
	}
	return s, err
}

func (s *Seed) messages() (all []*record.Message) {
	for _, b := range s.Packets {
		var p packet.Publish
		if len(b) == 0 || p.Decode(packet.V5, 0, b[1:]) != nil {
			continue
		}
		m := &record.Message{Topic: string(p.Topic), Payload: p.Payload, QoS: b[0], Retain: true, Time: s.At, Properties: p.Properties}
		m.SetExpires()
		all = append(all, m)
	}
	return all
}

// seedWait is how long devices wait for the seed. A site without a majority, or full flash, may delay it for longer.
const seedWait = 20 * time.Second

// startSeed stores the messages of SeedFile, if there is one, and deletes the file.
func (a *Agent) startSeed(ctx context.Context, parts *supervisor) {
	path := filepath.Join(a.config.Gateway.Data, SeedFile)
	seed, err := readSeed(path)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			a.log.Error("the retained messages of the former broker can't be read", incident.StateLost.Attr(), "file", path, "error", err)
		}
		return
	}
	stored := make(chan struct{})
	parts.start(part.Retained, func(ctx context.Context) error {
		for err := a.storeSeed(ctx, &seed, path); err != nil && ctx.Err() == nil; err = a.storeSeed(ctx, &seed, path) {
			a.log.Warn("the retained messages of the former broker are not stored yet", "error", err)
			seed.Replaces = false // devices may connect before the next attempt
			_ = retry.Sleep(ctx, seedWait/4)
		}
		close(stored)
		<-ctx.Done()
		return nil
	})
	select {
	case <-stored:
	case <-ctx.Done():
	case <-time.After(seedWait):
	}
}

func (a *Agent) storeSeed(ctx context.Context, seed *Seed, path string) error {
	ctx, cancel := context.WithTimeout(ctx, 3*seedWait)
	defer cancel()
	if err := a.tables.lastValues.AwaitEnd(ctx); err != nil {
		return err
	}
	messages, router := seed.messages(), a.router()
	for _, m := range messages {
		m.Partition = router.PartitionOf(m.Topic) // without a route it has none
	}
	// On a site, other gateways have served devices all the time.
	if err := a.retained.Seed(ctx, messages, seed.Replaces && !a.hasPeers()); err != nil {
		return err
	}
	if err := a.retained.Import(ctx, seed.Own); err != nil {
		return err
	}
	a.log.Info("the retained messages of the former broker are stored", "messages", len(messages)+len(seed.Own))
	return errors.Join(os.Remove(path), atomicfile.SyncDir(filepath.Dir(path)))
}

// saveRetained adds the retained messages of a gateway on its own to SeedFile, before its logs are set aside. startSeed gives
// them to the site.
func (a *Agent) saveRetained() (err error) {
	seed, _ := readSeed(filepath.Join(a.config.Gateway.Data, SeedFile)) // the file exists only while an earlier seed waits
	if seed.Own != nil {
		return nil // an earlier start has saved them, and may have set some logs aside
	}
	own := retained.New(retained.Config{Store: a.store, RescueDir: a.rescueDir(), Logger: a.log,
		Table: table.New(table.Config{Name: retainedTable, Store: a.store, Choose: retained.Choose}),
		Logs: func(p metadata.PartitionID) (fanout.Log, error) {
			if log := a.store.Log(p); log != nil {
				return log, nil
			}
			return nil, segstore.ErrUnknownStream
		}})
	if seed.Own, err = own.Export(); err == nil && len(seed.Own) > 0 {
		err = seed.Write(a.config.Gateway.Data)
	}
	if err != nil {
		return fmt.Errorf("can't save the retained messages for the site; make room on the card, or remove [site]: %w", err)
	}
	return nil
}
