package main

import (
	"os"
	"testing"

	"cistern/gossip/porttest"
)

// With its data folder in memory, the service refuses to start, and a gateway that is started by hand warns.
func TestDataFolderInMemory(t *testing.T) {
	data, err := os.MkdirTemp("/dev/shm", "c")
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { os.RemoveAll(data) })
	s := newScript(t)
	s.env = []string{checkMemory + "=1", "INVOCATION_ID=1", "NOTIFY_SOCKET=n"}
	s.run("service", `
! cistern run --config c.toml
stderr 'is in memory, on tmpfs: a power cut would delete confirmed records'
stderr 'hint: Put the data folder on a card'
cistern config check c.toml
stdout 'Warning: .* is in memory, on tmpfs'
-- c.toml --
gateway.data = '`+data+`'
[[mqtt.listener]]
address = '`+porttest.Reserve(t)+`'
`)
	s.env = s.env[:1]
	s.run("by hand", `
start --config c.toml
cistern status --config c.toml
stdout '^Some messages are not safe: the data folder is in memory'
stdout DATA_IN_MEMORY
stop
`)
}
