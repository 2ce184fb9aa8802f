//go:build e2e

package gossip

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/transport/sitekey"
)

func init() { childMain = mdnsChild }

// Gateways of one site discover each other over mDNS, and a gateway of another site does not join them. A
// gateway on which discovery fails reports why. The name of the virtual IP can be looked up. The test runs in its own network namespace, without a default
// route.
func TestMDNS(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("ip"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root and ip(8), for a network namespace")
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe)
	cmd.Env = append(os.Environ(), childEnv+"=mdns")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	out, err := cmd.CombinedOutput()
	if errors.Is(err, syscall.EINVAL) && os.Getenv("CISTERN_EMULATOR") != "" {
		t.Skip("not applicable in an emulator, which can't create a network namespace")
	}
	if errors.Is(err, syscall.EPERM) {
		t.Skipf("no network namespace here: %v", err)
	}
	if err != nil || !strings.HasSuffix(string(out), "found each other\n") {
		t.Fatalf("%v\n%s", err, out)
	}
	if got := strings.Count(string(out), "\n"); got != 1 {
		t.Errorf("unexpected output from a library:\n%s", out)
	}
}

func mdnsChild() int {
	for _, args := range []string{"link set lo up", "link add lan0 type veth peer name lan1", "addr add 10.99.0.1/24 dev lan0",
		"addr add 10.99.0.2/24 dev lan0", "addr add 10.99.0.3/24 dev lan0", "link set lan0 up", "link set lan1 up",
		"link add mute0 type veth peer name mute1", "addr add 10.98.0.1/24 dev mute0", "link set mute0 up multicast off"} {
		if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
			fmt.Printf("ip %s: %v: %s\n", args, err, out)
			return 1
		}
	}
	var t testing.T // only for Helper; failures surface as the timeout below
	key, other := sitekey.Key{1}, sitekey.Key{2}
	a := start(&t, Config{Name: "a", Bind: "10.99.0.1:7946", Key: key, MDNS: true, Site: "shed"})
	vip := Host{"shed-vip.local", netip.MustParseAddr("10.99.0.10")}
	b := start(&t, Config{Name: "b.2", Bind: "10.99.0.2:7946", Key: key, MDNS: true, VIP: vip})
	z := start(&t, Config{Name: "z", Bind: "10.99.0.3:7946", Key: other, MDNS: true})
	if !await.Until(func() bool {
		_, ab := a.roster.get("b.2")
		_, ba := b.roster.get("a")
		return ab && ba
	}) {
		fmt.Printf("not joined: a found %v, b found %v\n", a.neighbors.list(), b.neighbors.list())
		return 1
	}
	found := z.neighbors.list()
	if len(z.Members()) != 1 || slices.ContainsFunc(found, func(x netip.AddrPort) bool { return !z.isSelf(x) }) {
		fmt.Printf("z found %v\n", found)
		return 1
	}
	if !await.Until(func() bool { addr, _ := LookupMDNS("Shed-VIP.local"); return addr == vip.Addr }) {
		fmt.Println("the name of the virtual IP is unknown")
		return 1
	}
	if addr, ok := LookupMDNS("other-vip.local"); ok {
		fmt.Println("got an address for an unknown name:", addr)
		return 1
	}
	mute := start(&t, Config{Name: "m", Bind: "10.98.0.1:7946", Key: sitekey.Key{3}, MDNS: true})
	if !await.Until(func() bool { return mute.DiscoveryStatus().Err != nil }) || !strings.Contains(mute.DiscoveryStatus().Err.Error(), "mute0 does not support multicast") {
		fmt.Printf("without multicast: %+v\n", mute.DiscoveryStatus())
		return 1
	}
	mute.stop()
	a.stop()
	b.stop()
	z.stop()
	fmt.Println("found each other")
	return 0
}
