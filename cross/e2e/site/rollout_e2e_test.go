//go:build e2e && verify

package site

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/agent/rollout/upgrade/upgradetest"
)

// packageSite is a site whose gateways run from packages. Each has a fake installer.
type packageSite struct {
	site    *Site
	systems []upgrade.System
	keys    string // directory holding the upgrade key

	mu          sync.Mutex
	restarts    []string       // gateway and version, in order
	problems    []string       // found at a restart
	badRollouts map[string]int // by gateway: how many of its next rollouts fail
}

// startPackages starts three gateways in two zones with version 1.0.
func startPackages(t *testing.T) *packageSite {
	t.Helper()
	if err := checkRequirements(); err != nil {
		t.Skip(err)
	}
	ps := &packageSite{keys: t.TempDir(), badRollouts: map[string]int{}, site: &Site{toml: Stream(3, 2)}}
	closeAtEnd(t, ps.site)
	must(t, ps.site.prepare(programs))
	must(t, upgrade.WriteKeys(ps.keys))
	must(t, run("", programs.Cistern, "operator", "--operator-key", ps.operatorKey()))
	ctx := t.Context()
	for i, zone := range []string{"north", "south", "north"} {
		g, err := ps.site.Add(3, fmt.Sprintf("zone = %q", zone))
		must(t, err)
		system := upgradetest.Start(t, "1.0", ps.keys, func(version string) string { return ps.try(ctx, i, version) })
		ps.systems = append(ps.systems, system)
		g.CommandPrefix = append(g.CommandPrefix, "env", upgrade.RootEnv+"="+string(system))
	}
	for _, g := range ps.site.Gateways {
		must(t, g.Start(ctx))
	}
	must(t, ps.site.AwaitInSync(ctx))
	return ps
}

// operatorKey returns the path of the operator's key. The gateways' config lists no operators, so they trust
// it on first use.
func (ps *packageSite) operatorKey() string { return filepath.Join(ps.keys, "operator.key") }

// try checks the site and restarts gateway i. It returns the reason why the version's rollout fails there, or
// "".
func (ps *packageSite) try(ctx context.Context, i int, version string) (reason string) {
	g := ps.site.Gateways[i]
	ps.addProblems(i, ps.checkRestart(ctx, i)...)
	if err := errors.Join(g.Terminate(), g.Start(ctx)); err != nil {
		ps.addProblems(i, err.Error())
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.restarts = append(ps.restarts, g.Gateway.Name+" "+version)
	if ps.badRollouts[g.Gateway.Name] == 0 {
		return ""
	}
	ps.badRollouts[g.Gateway.Name]--
	return "it has ended 5 times"
}

func (ps *packageSite) addProblems(i int, problems ...string) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range problems {
		ps.problems = append(ps.problems, fmt.Sprintf("restart of %s: %s", ps.site.Gateways[i].Gateway.Name, p))
	}
}

// checkRestart returns the reasons why gateway i must not restart now. All other gateways must be running and
// not in a rollout, all replicas must be in sync, and the gateway must lead no partition.
func (ps *packageSite) checkRestart(ctx context.Context, i int) (problems []string) {
	for k, other := range ps.site.Gateways {
		if k == i {
			continue
		}
		if ps.systems[k].Last().Result == api.AttemptRunning {
			problems = append(problems, other.Gateway.Name+" is in a rollout")
		}
		d, err := other.quickStatus(ctx)
		if err != nil {
			problems = append(problems, err.Error())
			continue
		}
		for _, m := range d.Site.Members {
			// On a busy host, a running gateway may be suspected to be down.
			running := m.State == api.MemberAlive || m.State == api.MemberSuspect && ps.site.byName(m.Name).Running()
			if !running || m.Fenced {
				problems = append(problems, fmt.Sprintf("status of %s: %s is %s, fenced %v", other.Gateway.Name, m.Name, m.State, m.Fenced))
			}
		}
		for _, p := range Partitions(d) {
			if len(p.ISR) != len(p.Replicas) || p.Leader == ps.site.Gateways[i].Gateway.Name {
				problems = append(problems, fmt.Sprintf("status of %s: partition %d is led by %s, in sync %v", other.Gateway.Name, p.Partition, p.Leader, p.ISR))
			}
		}
	}
	return problems
}

// takeRestarts returns the restarts and problems since the last call.
func (ps *packageSite) takeRestarts() (restarts, problems []string) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	restarts, problems = ps.restarts, ps.problems
	ps.restarts, ps.problems = nil, nil
	return restarts, problems
}

// upgrade runs "cistern upgrade" through gateway-1, and returns its output and exit code.
func (ps *packageSite) upgrade(t *testing.T, file string, flags ...string) (string, int) {
	t.Helper()
	s := ps.site
	line := append(s.DeviceHost.commandPrefix(), s.programs.Cistern, "upgrade", file, "--gateway", s.Gateways[0].IP,
		"--key-file", s.key(), "--operator-key", ps.operatorKey(), "--upgrade-key", filepath.Join(ps.keys, upgrade.PrivateFile))
	line = append(line, flags...)
	out, err := exec.CommandContext(t.Context(), line[0], line[1:]...).CombinedOutput()
	t.Logf("%s", out)
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	code := 0
	if exit != nil {
		code = exit.ExitCode()
	}
	return string(out), code
}

func checkRestarts(t *testing.T, ps *packageSite, want ...string) {
	t.Helper()
	restarts, problems := ps.takeRestarts()
	if !slices.Equal(restarts, want) {
		t.Errorf("got restarts %q, want %q", restarts, want)
	}
	for _, p := range problems {
		t.Error(p)
	}
}

// "cistern upgrade" upgrades one gateway at a time while devices publish. No record is lost. The rollout
// stops if a gateway rolls back, and resumes on the next invocation. (35 s)
func TestRolloutLosesNothing(t *testing.T) {
	t.Parallel()
	ps := startPackages(t)
	s := ps.site
	file := filepath.Join(t.TempDir(), "cistern_1.1_arm64.deb")
	upgradetest.WritePackage(t, file, "1.1", "arm64")
	f := s.StartFleet(t.Context(), 6, slowInterval, devicesMove, s.Gateways...)
	awaitAcked(t, s, 300)

	out, code := ps.upgrade(t, file, "--dry-run")
	if order := []string{"gateway-2", "gateway-3", "gateway-1"}; code != 0 || !inThisOrder(out, order) {
		t.Errorf("dry run: got exit code %d and the output above, want 0 and the order %v", code, order)
	}
	checkRestarts(t, ps)

	ps.mu.Lock()
	ps.badRollouts["gateway-3"] = 1
	ps.mu.Unlock()
	out, code = ps.upgrade(t, file)
	if code != 1 || !strings.Contains(out, "gateway-3 rolled back to version 1.0: it has ended 5 times") ||
		!strings.Contains(out, "upgraded: gateway-2; not upgraded: gateway-1") {
		t.Errorf("rollback: got exit code %d and the output above, want 1 and the reason", code)
	}
	checkRestarts(t, ps, "gateway-2 1.1", "gateway-3 1.1")
	must(t, s.AwaitInSync(t.Context()))
	awaitNoneEvacuated(t, s)

	out, code = ps.upgrade(t, file)
	if code != 0 || !strings.Contains(out, "2 gateways upgraded to version 1.1; every replica is in sync") {
		t.Errorf("second upgrade: got exit code %d and the output above, want 0 and 2 gateways upgraded", code)
	}
	checkRestarts(t, ps, "gateway-3 1.1", "gateway-1 1.1")
	awaitNoneEvacuated(t, s)
	for i, system := range ps.systems {
		if now := system.Last(); now.Version != "1.1" || now.Result != api.AttemptCommitted {
			t.Errorf("gateway-%d: got %+v, want version 1.1 and a good upgrade", i+1, now)
		}
	}
	if out, code = ps.upgrade(t, file); code != 0 || !strings.Contains(out, "nothing to do") {
		t.Errorf("third upgrade: got exit code %d and the output above, want 0 and nothing to do", code)
	}
	checkRestarts(t, ps)
	awaitAcked(t, s, 300)
	finishAndCheck(t, s, f)
}

// inThisOrder reports whether text contains the words in this order.
func inThisOrder(text string, words []string) bool {
	for _, w := range words {
		_, rest, found := strings.Cut(text, w)
		if !found {
			return false
		}
		text = rest
	}
	return true
}

// awaitNoneEvacuated waits until no gateway's status shows an evacuated gateway.
func awaitNoneEvacuated(t *testing.T, s *Site) {
	t.Helper()
	for _, g := range s.Gateways {
		awaitState(t, g, "no evacuated gateway", func(d *api.Document) bool {
			return !slices.ContainsFunc(d.Site.Members, func(m api.Member) bool { return m.Evacuated })
		})
	}
}
