//go:build e2e && verify

package site

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// asPod is a shell script that runs its arguments with the host name $0, and the file $1 as /etc/hosts.
const asPod = `hostname "$0" && mount --bind "$1" /etc/hosts && shift && CISTERN_CONTAINER=1 exec "$@"`

// Three gateways use the config of the StatefulSet in docs/example. As in Kubernetes, each start gives a
// gateway a new address, to which its name then resolves. The gateways restart first one at a time, then all
// at once.
func TestStatefulSetIsASite(t *testing.T) {
	t.Parallel()
	s := &Site{}
	must(t, s.prepare(programs))
	closeAtEnd(t, s)
	manifest, err := os.ReadFile("../../../docs/example/kubernetes.yaml")
	must(t, err)
	var configMap struct{ Data map[string]string }
	must(t, yaml.Unmarshal(manifest, &configMap)) // the first document
	hosts, addresses := filepath.Join(s.dir, "hosts"), make([]any, 3)
	for i := range addresses {
		addresses[i] = address(uplinkNumber) // no host has it
		g := &Gateway{dir: filepath.Join(s.dir, fmt.Sprint(i))}
		must(t, os.Mkdir(g.dir, 0o755))
		g.Gateway, err = rig.NewGatewayAt(programs.Cistern, fmt.Sprint("cistern-", i), "", g.dir, g.dir+"/data", "", "")
		must(t, err)
		config := strings.NewReplacer(`"/data"`, `"data"`, "/keys/site.key", s.key(), "kafka:9092", s.Uplink.Address(),
			`":1883"`, "':1883'\nanonymous = true").Replace(configMap.Data["cistern.toml"])
		must(t, os.WriteFile(g.dir+"/cistern.toml", []byte(config+Stream(3, 2)+"[status]\nsocket = 's'"), 0o644))
		s.Gateways, s.Site.Gateways = append(s.Gateways, g), append(s.Site.Gateways, g.Gateway)
	}
	restart := func(pods ...int) {
		for _, i := range pods {
			s.Gateways[i].Kill()
		}
		for _, i := range pods {
			g := s.Gateways[i]
			if g.Host != nil {
				g.Host.remove()
			}
			g.Host, err = s.Net.AddHost(fmt.Sprint("pod", len(s.Net.hosts)))
			must(t, err)
			g.Address, addresses[i] = g.IP+":"+mqttPort, g.IP
			must(t, os.WriteFile(hosts, fmt.Appendf(nil, "%s cistern-0.cistern\n%s cistern-1.cistern\n%s cistern-2.cistern\n", addresses...), 0o644))
			g.CommandPrefix = append(g.commandPrefix(), "unshare", "--uts", "sh", "-c", asPod, g.Name, hosts)
			must(t, g.Start(t.Context()))
		}
		must(t, s.AwaitInSync(await.Context(t)))
	}
	for _, pods := range [][]int{{0, 1, 2}, {0}, {1}, {2}, {0, 1, 2}} {
		restart(pods...)
		f := s.StartFleet(t.Context(), 3, interval, devicesMove, s.Gateways...)
		awaitAcked(t, s, 100)
		must(t, f.Stop())
	}
	finishAndCheck(t, s)
}
