package streams

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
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

// SeedFile is the name of a file that stays in the data directory until the gateway has stored the retained
// messages it contains.
const SeedFile = "retained-seed.json"

// Seed holds retained messages that are not in any log: those imported from a previous broker, and those this
// gateway had before it joined its site.
type Seed struct {
	At       time.Time `json:"at"`       // start of the expiry intervals
	Replaces bool      `json:"replaces"` // the broker served the devices after this gateway did, so its messages are newer
	Packets  [][]byte  `json:"packets"`  // each is a QoS byte followed by the body of a QoS 0 MQTT 5 PUBLISH

	Own map[string][]byte `json:"own,omitempty"` // messages from when this gateway was standalone; see SaveRetained
}

// NewSeed returns a seed with the given messages. It returns an error if they exceed what a gateway can hold.
func NewSeed(messages []packet.Publish) (*Seed, error) {
	s := &Seed{At: time.Now()}
	for _, p := range messages {
		qos := p.QoS
		p.QoS = 0
		whole := p.AppendTo(nil, packet.V5)
		last := 1 // last byte of the remaining length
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

// Write writes the seed to a data directory. The gateway stores it at its next startup, before devices can
// connect. Any of the gateway's own messages that are still in the file, waiting for its site, are preserved.
func (s *Seed) Write(data string) error {
	path := filepath.Join(data, SeedFile)
	if s.Own == nil {
		previous, _ := readSeed(path)
		s.Own = previous.Own
	}
	return atomicfile.WriteJSON(path, s)
}

func readSeed(path string) (s Seed, err error) {
	err = atomicfile.ReadJSON(path, &s)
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

// seedWait is how long devices have to wait for the seed to be stored. Storing it may take longer if the site
// has no majority or the disk is full.
const seedWait = 20 * time.Second

// StartSeed stores the messages in SeedFile, if it exists, and then deletes it.
func (r *Retained) StartSeed(ctx context.Context, start part.StartFunc) {
	path := filepath.Join(r.data, SeedFile)
	seed, err := readSeed(path)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			r.log.Error("the retained messages of the previous broker can't be read", incident.StateLost.Attr(), "file", path, "error", err)
		}
		return
	}
	stored := make(chan struct{})
	start(part.Retained, func(ctx context.Context) error {
		for err := r.storeSeed(ctx, &seed, path); err != nil && ctx.Err() == nil; err = r.storeSeed(ctx, &seed, path) {
			r.log.Warn("the retained messages of the previous broker are not stored yet", "error", err)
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

func (r *Retained) storeSeed(ctx context.Context, seed *Seed, path string) error {
	ctx, cancel := context.WithTimeout(ctx, 3*seedWait)
	defer cancel()
	if err := r.table.AwaitEnd(ctx); err != nil {
		return err
	}
	messages := seed.messages()
	router := r.routes.Router()
	for _, m := range messages {
		m.Partition = router.PartitionOf(m.Topic) // none if no route matches
	}
	// In a multi-node site, other gateways have been serving devices all along.
	if err := r.Index.Seed(ctx, messages, seed.Replaces && r.site.IsStandalone()); err != nil {
		return err
	}
	if err := r.Index.Import(ctx, seed.Own); err != nil {
		return err
	}
	r.log.Info("the retained messages of the previous broker are stored", "messages", len(messages)+len(seed.Own))
	return errors.Join(os.Remove(path), atomicfile.SyncDir(filepath.Dir(path)))
}

// SaveRetained adds a standalone gateway's retained messages to SeedFile before its logs are orphaned.
// StartSeed later imports them into the site.
func SaveRetained(store *segstore.Store, data string, log *slog.Logger) (err error) {
	seed, _ := readSeed(filepath.Join(data, SeedFile)) // the file exists only while an earlier seed is pending
	if seed.Own != nil {
		return nil // an earlier start saved them, and may have orphaned some logs
	}
	own := retained.New(retained.Config{Store: store, RescueDir: rescueDir(data), Logger: log,
		Table: table.New(table.Config{Name: retainedTable, Store: store, Choose: retained.Choose}),
		Logs: func(p metadata.PartitionID) (fanout.Log, error) {
			if log := store.Log(p); log != nil {
				return log, nil
			}
			return nil, segstore.ErrUnknownStream
		}})
	if seed.Own, err = own.Export(); err == nil && len(seed.Own) > 0 {
		err = seed.Write(data)
	}
	if err != nil {
		return fmt.Errorf("can't save the retained messages for the site; free up disk space, or remove [site]: %w", err)
	}
	return nil
}
