//go:build e2e

package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"cistern/gossip/base/await"
)

// TestGatewayScripts runs the scripts in testdata/script_e2e. They have the commands of TestScripts, and three more:
//
//	gateway start [ARGS]     run `cistern run ARGS`, and wait until the gateway is ready
//	gateway stop             interrupt it, and expect the exit code 0; its log becomes stderr
//	gateway kill             kill it
//	[!] publish TOPIC TEXT   publish a message with QoS 1, and wait for the PUBACK
//	await TEXT ARGS          repeat `cistern ARGS` until it succeeds and prints TEXT
func TestGatewayScripts(t *testing.T) {
	t.Parallel()
	params := scriptParams("testdata/script_e2e")
	setup := params.Setup
	params.Setup = func(env *testscript.Env) error {
		g := &realGateway{host: &host{TB: env.T().(testing.TB), dir: env.WorkDir}}
		env.Values[gatewayKey{}] = g
		env.Defer(g.close)
		return setup(env)
	}
	params.Cmds["gateway"] = plain((*script).gateway)
	params.Cmds["publish"] = negatable((*script).publish)
	params.Cmds["await"] = plain((*script).await)
	testscript.Run(t, params)
}

type gatewayKey struct{}

// gatewayVars lists the variables that a script passes on to its gateway.
var gatewayVars = []string{"KAFKA", "CISTERN_CONTAINER"}

func (s *script) gateway(args []string) {
	const usage = "gateway start [ARGS] | stop | kill"
	s.require(len(args) > 0, usage)
	g := s.Value(gatewayKey{}).(*realGateway)
	switch isRunning := g.process != nil; {
	case args[0] == "start" && !isRunning:
		g.env = nil
		for _, name := range gatewayVars {
			g.env = append(g.env, name+"="+s.Getenv(name))
		}
		g.start(args[1:]...)
	case args[0] == "stop" && isRunning:
		g.stop()
		fmt.Fprint(s.Stderr(), g.log.String())
	case args[0] == "kill" && isRunning:
		g.kill()
	default:
		s.Fatalf("usage: %s; the gateway is running: %t", usage, isRunning)
	}
}

func (s *script) publish(neg bool, args []string) {
	s.require(len(args) == 2, "publish TOPIC TEXT")
	if err := s.Value(gatewayKey{}).(*realGateway).publish(args[0], args[1]); (err != nil) != neg {
		s.Fatalf("unexpected result: %v", err)
	}
}

func (s *script) await(args []string) {
	s.require(len(args) > 1, "await TEXT ARGS")
	prints := func() bool {
		err := s.Exec(testBinary(s.t), args[1:]...)
		return err == nil && strings.Contains(s.ReadFile("stdout"), args[0])
	}
	if !await.Until(prints) {
		s.Fatalf("the command never printed %q", args[0])
	}
}
