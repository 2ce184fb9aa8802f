package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/retained"
	"cistern/gossip/atomicfile"
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
	"cistern/segstore"
	"cistern/segstore/table"
)

// carriedFile returns the file with the retained messages that this gateway had on its own, until its site has them.
func (a *Agent) carriedFile() string {
	return filepath.Join(a.config.Gateway.Data, "retained-before-site")
}

// saveRetained saves the retained messages of a gateway on its own, before its logs are set aside. It keeps an existing
// file: the start that has written it may have set some logs aside.
func (a *Agent) saveRetained() error {
	own := retained.New(retained.Config{Store: a.store, Logger: a.log,
		Table: table.New(table.Config{Name: retainedTable, Store: a.store, Choose: retained.Choose}),
		Logs: func(p metadata.PartitionID) (fanout.Log, error) {
			if log := a.store.Log(p); log != nil {
				return log, nil
			}
			return nil, segstore.ErrUnknownStream
		}})
	messages, err := own.Export()
	if err == nil && len(messages) > 0 {
		err = atomicfile.Create(a.carriedFile(), func(f *os.File) error { return msgpack.NewEncoder(f).Encode(messages) })
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("can't save the retained messages for the site; make room on the card, or remove [site]: %w", err)
	}
	return nil
}

// carryWait is how long devices wait for the retained messages in carriedFile.
const carryWait = 10 * time.Second

// carryRetained gives the site the messages in carriedFile. It returns when they are confirmed, so that the first subscribers
// get them. After carryWait it returns, and goes on in the background.
func (a *Agent) carryRetained(ctx context.Context, parts *supervisor) {
	var messages map[string][]byte
	text, err := os.ReadFile(a.carriedFile())
	if err == nil {
		err = msgpack.Unmarshal(text, &messages)
	}
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			a.log.Error("the retained messages from before this gateway joined its site can't be read", "file", a.carriedFile(), "error", err)
		}
		return
	}
	done := make(chan struct{})
	parts.start("former retained messages", func(ctx context.Context) error {
		a.importRetained(ctx, messages)
		close(done)
		<-ctx.Done()
		return nil
	})
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(carryWait):
	}
}

// importRetained repeats retained.Index.Import until it succeeds or ctx ends. Then it removes carriedFile.
func (a *Agent) importRetained(ctx context.Context, messages map[string][]byte) {
	for pause := (retry.Backoff{Min: 100 * time.Millisecond, Max: time.Minute}); ; {
		err := a.retained.Import(ctx, messages)
		if err == nil {
			err = errors.Join(os.RemoveAll(a.carriedFile()), atomicfile.SyncDir(a.config.Gateway.Data))
		}
		if err == nil {
			a.log.Info("the site has the retained messages that this gateway had on its own", "messages", len(messages))
			return
		}
		if pause.Sleep(ctx) != nil {
			return
		}
		a.log.Warn("the site does not have the retained messages that this gateway had on its own yet; trying again", "error", err)
	}
}
