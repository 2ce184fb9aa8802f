package apachekafka

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/cross/internal/rig"
)

// startTimeout bounds broker startup, which takes ten seconds of CPU time and so can take minutes on a loaded
// host.
const startTimeout = 5 * time.Minute

// stopTimeout bounds a clean shutdown, which usually takes a few seconds.
const stopTimeout = time.Minute

// pollInterval is how often a starting broker is polled.
const pollInterval = 20 * time.Millisecond

// After a signal, Java exits with status 128 plus the signal number.
const (
	exitInterrupted = 128 + int(syscall.SIGINT)
	exitTerminated  = 128 + int(syscall.SIGTERM)
)

// Options configures a broker.
type Options struct {
	Dir        string            // directory for the broker's data and log
	Listen     string            // loopback host:port; a free port is chosen if it is empty or the port is 0
	Properties map[string]string // added to server.properties, overriding the defaults
}

// Broker is an Apache Kafka broker. It can be killed and restarted with the same data and address. It is not
// safe for concurrent use.
type Broker struct {
	libs       *Libs
	dir        string
	node       int // starts at 1
	listen     string
	quorum     *quorum
	properties map[string]string
	process    *rig.Process
}

// NewBroker prepares a single-broker cluster without starting it.
func NewBroker(ctx context.Context, libs *Libs, o Options) (*Broker, error) {
	q, err := newQuorum(libs, o.Dir, 1)
	if err != nil {
		return nil, err
	}
	return newBroker(ctx, libs, o, 1, q)
}

// NewCluster prepares a multi-broker cluster without starting it. The brokers must be started concurrently,
// because each one waits for the others.
func NewCluster(ctx context.Context, libs *Libs, o Options, brokers int) ([]*Broker, error) {
	q, err := newQuorum(libs, o.Dir, brokers)
	if err != nil {
		return nil, err
	}
	var all []*Broker
	for node := 1; node <= brokers; node++ {
		brokerOpts := Options{Dir: filepath.Join(o.Dir, strconv.Itoa(node)), Properties: o.Properties}
		b, err := newBroker(ctx, libs, brokerOpts, node, q)
		if err != nil {
			return nil, err
		}
		all = append(all, b)
	}
	return all, nil
}

func newBroker(ctx context.Context, libs *Libs, o Options, node int, q *quorum) (*Broker, error) {
	dir, err := filepath.Abs(o.Dir)
	if err != nil {
		return nil, err
	}
	b := &Broker{libs: libs, dir: dir, node: node, quorum: q, properties: o.Properties}
	if b.listen, err = loopback(o.Listen); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	if err := os.WriteFile(b.config(), b.render(), 0o644); err != nil {
		return nil, err
	}
	return b, b.format(ctx)
}

// loopback validates a listen address and replaces port 0 with a free port.
func loopback(listen string) (string, error) {
	if listen == "" {
		listen = "127.0.0.1:0"
	}
	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return "", fmt.Errorf("listen address %q: %w", listen, err)
	}
	if ip := net.ParseIP(host); ip == nil || !ip.IsLoopback() {
		return "", fmt.Errorf("listen address %q is not on loopback; this broker has no authentication", listen)
	}
	if port != "0" {
		l, err := net.Listen("tcp", listen) // fails if another broker is using the port
		if err != nil {
			return "", fmt.Errorf("%w; to use another port: make kafka ARGS='-listen 127.0.0.1:9093'", err)
		}
		return listen, l.Close()
	}
	free, err := rig.FreePort()
	return net.JoinHostPort(host, strconv.Itoa(free)), err
}

func (b *Broker) config() string { return filepath.Join(b.dir, "server.properties") }

// Data returns the broker's log directory, which has a subdirectory for each partition.
func (b *Broker) Data() string { return filepath.Join(b.dir, "data") }

// Addr returns the broker's address, host:port.
func (b *Broker) Addr() string { return b.listen }

// NodeID returns the broker's node.id. IDs start at 1.
func (b *Broker) NodeID() int { return b.node }

// Listeners returns the default value of the broker's listeners property.
func (b *Broker) Listeners() string { return b.quorum.properties(b)["listeners"] }

// SetProperties replaces [Options.Properties]. It takes effect at the next Start.
func (b *Broker) SetProperties(properties map[string]string) error {
	b.properties = properties
	return os.WriteFile(b.config(), b.render(), 0o644)
}

// format formats the data directory if it is new.
func (b *Broker) format(ctx context.Context) error {
	if b.quorum.zookeeper != nil {
		return nil // only KRaft needs it
	}
	if _, err := os.Stat(filepath.Join(b.Data(), "meta.properties")); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	out, err := b.libs.Tool(ctx, "kafka.tools.StorageTool", "format", "-t", b.quorum.clusterID, "-c", b.config()).CombinedOutput()
	if err != nil {
		return fmt.Errorf("formatting %s: %w\n%s", b.Data(), err, out)
	}
	return nil
}

// Start starts the broker and waits until all of its partitions are available.
func (b *Broker) Start(ctx context.Context) error {
	if err := b.quorum.zookeeper.start(); err != nil {
		return err
	}
	argv := b.libs.javaArgs("kafka.Kafka", b.config())
	// JVM options must come before the class name.
	argv = append([]string{"-Dorg.slf4j.simpleLogger.logFile=" + filepath.Join(b.dir, "broker.log")}, argv...)
	p, err := rig.Start(nil, b.libs.java, argv...)
	if err != nil {
		return err
	}
	b.process = p
	if err := b.await(ctx); err != nil {
		p.Kill()
		log, _ := os.ReadFile(filepath.Join(b.dir, "broker.log")) // quoted in the error because tests remove the directory
		return fmt.Errorf("the broker in %s is not responding: %w\n%s%s", b.dir, err, p.Output(), log[max(0, len(log)-4000):])
	}
	return nil
}

func (b *Broker) await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	client, err := kgo.NewClient(kgo.SeedBrokers(b.listen), kgo.RequestRetries(0), kgo.MetadataMinAge(pollInterval))
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		if err = client.Ping(ctx); err == nil {
			err = checkLeaders(ctx, kadm.NewClient(client))
		}
		if err == nil {
			return nil
		}
		select {
		case <-b.process.Exited():
			return errors.New("the process exited")
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		case <-time.After(pollInterval):
		}
	}
}

// checkLeaders returns an error if any partition has no leader. After a kill, a broker starts responding
// before it has recovered all of its partitions.
func checkLeaders(ctx context.Context, a *kadm.Client) error {
	m, err := a.Metadata(ctx)
	if err != nil {
		return err
	}
	if len(m.Brokers) == 0 {
		return errors.New("the metadata lists no brokers")
	}
	err = m.Topics.Error()
	m.Topics.EachPartition(func(p kadm.PartitionDetail) {
		if p.Err != nil || p.Leader < 0 {
			err = fmt.Errorf("%s-%d: leader %d, %v", p.Topic, p.Partition, p.Leader, p.Err)
		}
	})
	if err != nil || len(m.Topics) == 0 {
		return err
	}
	ends, err := a.ListEndOffsets(ctx, m.Topics.Names()...)
	return errors.Join(err, ends.Error())
}

// Kill terminates the broker with SIGKILL.
func (b *Broker) Kill() {
	if b.process != nil {
		b.process.Kill()
	}
}

// Stop shuts the broker down with SIGTERM. If that takes longer than stopTimeout, Stop kills the broker and
// returns an error.
func (b *Broker) Stop() error {
	if b.process == nil {
		return nil
	}
	kill := time.AfterFunc(stopTimeout, b.process.Kill)
	err := b.process.Stop(syscall.SIGTERM)
	if !kill.Stop() {
		return fmt.Errorf("the broker in %s did not stop within %s: %w", b.dir, stopTimeout, err)
	}
	var status *exec.ExitError
	if errors.As(err, &status) && (status.ExitCode() == exitTerminated || status.ExitCode() == exitInterrupted) {
		return nil
	}
	return err
}

// Exited returns a channel that is closed when the broker's process has exited.
func (b *Broker) Exited() <-chan struct{} { return b.process.Exited() }

// PID returns the broker's process ID.
func (b *Broker) PID() int { return b.process.PID() }
