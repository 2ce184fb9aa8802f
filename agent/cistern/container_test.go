package main

import (
	"strings"
	"testing"

	"cistern/gossip/porttest"
)

// cross/container has the same with a real container and another host name.
func TestContainerKeepsNameAndWarnsOfLoopback(t *testing.T) {
	s := newScript(t)
	s.env = []string{"CISTERN_CONTAINER=1"}
	listener := "[[mqtt.listener]]\naddress = '" + porttest.Reserve(t) + "'\n"
	s.run("container", `
start --config named.toml
stop
start --config unnamed.toml
cistern status --config unnamed.toml --json
stdout '"name": "first"'
stop
-- named.toml --
gateway.name = 'first'
`+listener+`-- unnamed.toml --
`+listener)
	if want := "a published port does not reach a loopback address"; !strings.Contains(s.log.String(), want) {
		t.Errorf("want %q in the log", want)
	}
}
