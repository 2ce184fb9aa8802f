package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/invariant"
	"cistern/gossip/metadata"
)

const (
	gateways    = 3
	partitions  = 3
	siteName    = "playground"
	dirPrefix   = "cistern-playground-"
	adminSocket = "cistern.sock" // where `cistern --data DIR` looks for a gateway

	refreshInterval  = time.Second
	kafkaDialTimeout = 5 * time.Second
	publishTimeout   = 30 * time.Second // for the PUBACK after the key p
)

// playground holds everything that runs. Only one goroutine uses it.
type playground struct {
	options

	site     *rig.Site
	upstream *upstream
	uplink   *rig.Uplink
	vip      *virtualIP
	plant    *plant

	mqtt, web string // the addresses of the virtual IP, as host:port
	data      string // the value of --data with which cistern commands reach the site

	takenPorts []string // the preferred ports that were not free
	cleanups   []func()

	state     state
	uplinkCut bool
	event     string      // explains what happened last
	results   chan string // events from other goroutines
	published int         // how often the user has pressed p
}

// onClose registers a function for close to call.
func (p *playground) onClose(cleanup func()) { p.cleanups = append(p.cleanups, cleanup) }

// close stops and removes whatever start has created, in reverse order.
func (p *playground) close() {
	for _, cleanup := range slices.Backward(p.cleanups) {
		cleanup()
	}
}

// start starts all parts, and returns once the site is in sync. Call close even if it fails.
func (p *playground) start(ctx context.Context) error {
	p.results = make(chan string)
	dir, err := os.MkdirTemp(tempDir(), dirPrefix)
	if err != nil {
		return err
	}
	p.onClose(func() { os.RemoveAll(dir) })

	// The ports are opened first, so that those of the gateways can't collide with them.
	mqtt, err := p.listen(p.mqttPort)
	if err != nil {
		return err
	}
	web, err := p.listen(p.webPort)
	if err != nil {
		return err
	}
	p.mqtt = mqtt.Addr().String()
	p.web = web.Addr().String()
	admin, err := net.Listen("unix", filepath.Join(dir, adminSocket))
	if err != nil {
		return fmt.Errorf("%w (if the path is too long, set TMPDIR=/var/tmp)", err)
	}
	p.onClose(func() { admin.Close() })
	p.linkData(dir)

	if p.kafka != "" || p.kafkaConfig != "" {
		p.upstream, err = checkOwnKafka(ctx, p.options, dir)
	} else {
		p.upstream, err = p.startStandIn(filepath.Join(dir, "kafka"))
	}
	if err != nil {
		return err
	}
	if p.uplink, err = rig.NewUplink(); err != nil {
		return err
	}
	p.onClose(p.uplink.Close)
	p.uplink.RestoreRoute(openRoute)
	if err := p.startSite(ctx, filepath.Join(dir, "site")); err != nil {
		return err
	}

	p.vip = &virtualIP{gateways: p.site.Gateways}
	p.onClose(p.vip.forward(mqtt, "tcp", func(g *rig.Gateway) string { return g.Address }))
	p.onClose(p.vip.forward(web, "tcp", func(g *rig.Gateway) string { return g.WebAddress }))
	p.onClose(p.vip.forward(admin, "unix", (*rig.Gateway).Socket))
	p.plant = startPlant(p.site.Gateways)
	p.onClose(p.plant.stop)
	return nil
}

// tempDir returns the directory for temporary data. It avoids /tmp, which many Linux systems keep in memory:
// the gateways would rightly warn about that.
func tempDir() string {
	if os.Getenv("TMPDIR") == "" && unix.Access("/var/tmp", unix.W_OK) == nil {
		return "/var/tmp"
	}
	return os.TempDir()
}

func (p *playground) startSite(ctx context.Context, dir string) (err error) {
	fmt.Println("starting three gateways")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	binaries := rig.Binaries{Cistern: p.cistern}
	if p.site, err = rig.NewLocalSite(binaries, gateways, dir); err != nil {
		return err
	}
	p.onClose(p.site.Close)
	config := fmt.Sprintf("[storage]\nmax_bytes = '1GiB'\n[[stream]]\nname = %q\npartitions = %d\n[uplink.proxy]\nurl = 'http://%s'\n%s",
		metadata.DefaultStream, partitions, p.uplink.Address(), p.upstream.config)
	for range gateways {
		g, err := p.site.AddMember(binaries, gateways, config)
		if err != nil {
			return err
		}
		g.CommandPrefix = []string{"env", "-u", invariant.FatalEnv} // as shipped, unlike in tests
		if err := g.Set("gateway", "site", siteName); err != nil {
			return err
		}
		if err := g.Start(ctx); err != nil {
			return fmt.Errorf("starting %s: %w", g.Name, err)
		}
	}
	return p.site.AwaitInSync(ctx)
}

// linkData sets p.data to a short, predictable link to dir, next to the binary: build/site. If that is not
// possible, it uses dir itself.
func (p *playground) linkData(dir string) {
	p.data = dir
	link := filepath.Join(filepath.Dir(p.cistern), "site")
	if port := portOf(p.mqtt); port != strconv.Itoa(defaultMQTTPort) {
		link += "-" + port
	}
	if previous, err := os.Readlink(link); err == nil && isAbandoned(previous) {
		os.RemoveAll(previous)
		os.Remove(link)
	}
	if target, err := filepath.Abs(dir); err == nil && os.Symlink(target, link) == nil {
		p.data = link
		p.onClose(func() { os.Remove(link) })
	}
}

// isAbandoned reports whether dir is the directory of a playground that was killed before it could remove it.
func isAbandoned(dir string) bool {
	c, err := net.Dial("unix", filepath.Join(dir, adminSocket))
	if err == nil {
		c.Close()
	}
	return err != nil && strings.HasPrefix(filepath.Base(dir), dirPrefix)
}

// play refreshes the screen and acts on keys, until ctx is canceled or the user quits.
func (p *playground) play(ctx context.Context, s *screen, keys <-chan byte) error {
	s.printIntro(p.intro())
	p.event = "Open the web UI and publish a value. Then try to lose it."
	ticks := time.NewTicker(refreshInterval)
	defer ticks.Stop()
	for s.err == nil {
		p.observe(ctx)
		if ctx.Err() != nil {
			break
		}
		s.show(p.frame())
		p.event = ""
		select {
		case <-ctx.Done():
		case <-ticks.C:
		case p.event = <-p.results:
		case key := <-keys:
			if key == 'q' {
				return nil
			}
			p.event = p.press(ctx, key)
		}
	}
	return s.err
}

// press does what a key stands for, and returns an explanation.
func (p *playground) press(ctx context.Context, key byte) string {
	switch {
	case key == 'u':
		return p.toggleUplink()
	case key >= '1' && key < '1'+gateways:
		return p.toggleGateway(ctx, int(key-'1'))
	case key == 's':
		return p.toggleSensor()
	case key == 'p':
		return p.publish(ctx)
	}
	return fmt.Sprintf("The key %q does nothing.", key)
}

// The two states of the uplink. While it is cut, the proxy still says why, and the gateways' warning quotes it.
var (
	openRoute = rig.HTTPProxy(func(address string) (net.Conn, error) { return net.DialTimeout("tcp", address, kafkaDialTimeout) })
	cutRoute  = rig.HTTPProxy(func(string) (net.Conn, error) {
		return nil, errors.New("you cut the uplink; press u in the playground")
	})
)

func (p *playground) toggleUplink() string {
	p.uplinkCut = !p.uplinkCut
	if p.uplinkCut {
		p.uplink.Cut()
		p.uplink.RestoreRoute(cutRoute)
		return "Cut the uplink. Nothing reaches Kafka, so the gateways keep new messages on disk as a backlog. Press u again to restore it."
	}
	p.uplink.RestoreRoute(openRoute)
	return "Restored the uplink. The gateways reconnect within a few seconds, and send the backlog to Kafka."
}

func (p *playground) toggleGateway(ctx context.Context, i int) string {
	g := p.site.Gateways[i]
	if !g.Running() {
		if err := g.Start(ctx); err != nil {
			return fmt.Sprintf("%s did not start: %s", g.Name, lastLine(err.Error()))
		}
		if p.running() < gateways {
			return fmt.Sprintf("Restarted %s from its disk. To continue, the site needs two gateways, one of them with the newest data.", g.Name)
		}
		return fmt.Sprintf("Restarted %s from its disk. It copies what it missed from the others.", g.Name)
	}
	p.observe(ctx) // its last offsets: the others learn them only after the failover
	g.Kill()
	p.state.gateways[i] = killed
	var effect string
	switch p.running() {
	case 0:
		effect = "The whole site is down. What it acknowledged is on its disks."
	case 1:
		effect = "A message must be on two disks to be acknowledged, so devices now wait."
	default:
		effect = "The other two take over its partitions and devices."
	}
	return fmt.Sprintf("Killed %s with SIGKILL. %s Press %d again to restart it.", g.Name, effect, i+1)
}

// running returns the number of gateways that are running.
func (p *playground) running() (n int) {
	for _, g := range p.site.Gateways {
		if g.Running() {
			n++
		}
	}
	return n
}

func (p *playground) toggleSensor() string {
	d := p.plant.switchable()
	if d.running() {
		d.unplug()
		return fmt.Sprintf("Unplugged the sensor %s. Its will sets %s to \"offline\". Press s again to plug it in.", d.id, d.statusTopic())
	}
	d.plugIn(0)
	return fmt.Sprintf("Plugged in the sensor %s. It reconnects and publishes again.", d.id)
}

// publish publishes a value as the suggested mosquitto_pub command does. The result follows as another event,
// because the PUBACK may take until a gateway is restarted.
func (p *playground) publish(ctx context.Context) string {
	value := fmt.Sprintf("%.1f", 21.5+float64(p.published%8)/2)
	p.published++
	clientID := fmt.Sprint("you-", p.published)
	broker := p.mqtt
	go func() {
		result := fmt.Sprintf("Published %s to %s, and got a PUBACK: it is on at least two disks.", value, ownTopic)
		if err := publishOnce(broker, clientID, ownTopic, value, publishTimeout); err != nil {
			result = fmt.Sprintf("Got no PUBACK for %s, so a device would have to send it again: %v", value, err)
		}
		select {
		case p.results <- result:
		case <-ctx.Done():
		}
	}()
	return fmt.Sprintf("Publishing %s to %s with QoS 1, and waiting for the PUBACK.", value, ownTopic)
}

func lastLine(text string) string {
	text = strings.TrimSpace(text)
	return text[strings.LastIndexByte(text, '\n')+1:]
}
