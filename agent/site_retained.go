package agent

import (
	"fmt"
	"path/filepath"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/retained"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/table"
)

// saveRetained adds the retained messages of a gateway on its own to SeedFile, before its logs are set aside. startSeed gives
// them to the site.
func (a *Agent) saveRetained() (err error) {
	seed, _ := readSeed(filepath.Join(a.config.Gateway.Data, SeedFile)) // the file exists only while an earlier seed waits
	if seed.Own != nil {
		return nil // an earlier start has saved them, and may have set some logs aside
	}
	own := retained.New(retained.Config{Store: a.store, Logger: a.log,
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
