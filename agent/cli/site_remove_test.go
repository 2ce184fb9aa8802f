package cli

import (
	"context"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"cistern/agent/site/setup"
	"cistern/gossip"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore"
)

// One stopped gateway remains of a three-node site. It recovers the site only if the majority is gone, and
// lists the partitions that were in sync only on the others. Without a name it leaves the site.
func TestRemoveAtStoppedGateway(t *testing.T) {
	s := newScript(t)
	data := filepath.Join(s.dir, "cistern-data")
	store, err := segstore.Open(segstore.Config{Dir: data, MaxBytes: 32 << 20, SegmentBytes: 4 << 20})
	await.NoError(t, err)
	makeSite(t, filepath.Join(data, setup.QuorumDir))
	s.run("running", `! cistern site remove gateway-2 --yes
		stderr 'a gateway is running on this store'
		! cistern site remove --yes
		stderr 'a gateway is running on this store'
-- c.toml --
[gateway]
name = "gateway-1"
site = "plant-7"
`)
	await.NoError(t, store.Close())
	s.run("with a majority", `! cistern site remove gateway-2 gateway-3 --config c.toml --yes
		exit 3
		stderr 'its site keeps a majority: gateway-1$'`)
	_, err = quorum.Recover(filepath.Join(data, setup.QuorumDir), quorum.Server{Name: "gateway-2", Address: "10.0.0.1:7611"})
	await.NoError(t, err)
	s.run("gateway-2 is the only voter", strings.TrimLeft(`
! cistern site remove gateway-2
exit 1
stderr 'the site has no gateway "'
stderr '^hint: it has gateway-1, gateway-2, gateway-3; specify this gateway.s config with --config. If this gateway was still joining'
! cistern site remove gateway-2 gateway-9 --config c.toml --yes
stderr 'the site has no gateway "gateway-9"'
! cistern site remove gateway-2 gateway-1 --config c.toml --yes
stderr 'gateway-1 is this gateway'
! cistern site remove gateway-3 --config c.toml --yes
stderr 'its site keeps a majority: gateway-2$'

cistern site remove gateway-2 --config c.toml --dry-run
stdout '^gateway-1 has the metadata of the site plant-7 \(id [0-9a-f]{16}\) up to log entry \d+ of term \d+\.$'
stdout '^Voters so far: gateway-2\. Only voter after this: gateway-1\.$'
stdout '^Partitions in sync here, which stay available: 1 of 3\.$'
stdout '^    [abc]/0  gateway-2$'
stdout '^    [abc]/0  gateway-3$'
! stdout '^    [abc]/0  gateway-1$'
! cistern site remove gateway-2 --config c.toml
exit 1
stderr '^Type plant-7 to confirm: $'
stderr '^cistern: nothing was changed$'
stdin word
cistern site remove gateway-2 --config c.toml
stdout '^The site now has the id [0-9a-f]{16} and the only voter gateway-1\. Start the gateway, and run'

cistern site remove --config c.toml --dry-run
! cistern site remove gateway-1 --config c.toml
stderr '^Type gateway-1 to confirm: $'
cistern site remove --config c.toml --yes
stdout '^gateway-1 will leave the site plant-7'
stdout '^Done'
! cistern site remove gateway-2 --config c.toml
stderr 'does not belong to a site'
! cistern site remove --config c.toml --yes
stderr 'does not belong to a site'
! cistern site remove --data nowhere
exit 1
-- word --
plant-7
`, "\n"))
}

// isolatedPort is a site port that can't reach other gateways.
type isolatedPort struct{ l net.Listener }

func (p isolatedPort) Listener(string) net.Listener { return p.l }

func (isolatedPort) Dial(context.Context, string, string) (net.Conn, error) {
	return nil, os.ErrDeadlineExceeded
}

// makeSite writes the metadata of a three-node site into dir, as gateway-1 has it. Each of
// the three has the only replica of one partition.
func makeSite(t *testing.T, dir string) {
	t.Helper()
	await.NoError(t, os.MkdirAll(dir, 0o700))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	await.NoError(t, err)
	defer l.Close()
	address, quiet := l.Addr().String(), slog.New(slog.NewTextHandler(io.Discard, nil))
	q, err := quorum.Open(quorum.Config{Dir: dir, Name: "gateway-1", Address: address, Port: isolatedPort{l}, Profile: quorum.Wired(), Logger: quiet})
	await.NoError(t, err)
	ctx, cancel := context.WithCancel(await.Context(t))
	defer cancel()
	self := gossip.Member{Name: "gateway-1", Meta: gossip.Meta{Address: address, BootstrapExpect: 1}}
	keeper := &quorum.Keeper{Quorum: q, Members: func() []gossip.Member { return []gossip.Member{self} }, Logger: quiet,
		Changed: func() (<-chan struct{}, func()) { return nil, func() {} }}
	var running sync.WaitGroup
	running.Go(func() { _ = q.Run(ctx) })
	running.Go(func() { _ = keeper.Run(ctx) })
	formed, end := q.Watch()
	defer end()
	for q.Image().Site == "" {
		select {
		case <-formed:
		case <-ctx.Done():
			t.Fatal("the site was not formed")
		}
	}
	createStreams(t, ctx, q)
	cancel()
	running.Wait()
}

// createStreams registers three gateways. After each it creates a stream with one partition, and
// fences the gateway before it, so that the new gateway gets the only replica.
func createStreams(t *testing.T, ctx context.Context, q *quorum.Quorum) {
	t.Helper()
	propose := func(c metadata.Change) metadata.Result {
		r, err := q.Propose(ctx, c)
		if err == nil {
			err = r.Err()
		}
		await.NoError(t, err)
		return r
	}
	var before metadata.Result
	for i, name := range []string{"gateway-1", "gateway-2", "gateway-3"} {
		if i > 0 {
			propose(metadata.Change{Fence: &metadata.Fence{Node: before.Node, Incarnation: before.Incarnation}})
		}
		before = propose(metadata.Change{Register: &metadata.Register{Name: name, Address: "10.0.0.1:7611", Weight: 1, Version: "1", StoreID: name, StoreIncarnation: 1}})
		c := metadata.DefaultStreamConfig(string(rune('a' + i)))
		c.Replicas = 1
		propose(metadata.Change{PutStream: &metadata.PutStream{Config: c}})
	}
}
