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

// startTimeout is for the start of a broker, which needs ten seconds of CPU time. A busy machine may
// take minutes.
const startTimeout = 5 * time.Minute

// stopTimeout is for a clean stop, which usually takes some seconds.
const stopTimeout = time.Minute

// pollInterval is the time between two requests to a broker that is starting.
const pollInterval = 20 * time.Millisecond

// Exit status of Java after a signal: 128 plus its number.
const (
	interrupted = 128 + int(syscall.SIGINT)
	terminated  = 128 + int(syscall.SIGTERM)
)

// Options are the options of a broker.
type Options struct {
	Dir        string            // folder for data and log
	Listen     string            // loopback host:port; if empty or port 0, a free port
	Properties map[string]string // for server.properties, in addition to the defaults or instead of them
}

// Broker is an Apache Kafka broker. It can be killed and started again with its data and address.
// It is not safe for concurrent use.
type Broker struct {
	libs       *Libs
	dir        string
	node       int // from 1
	listen     string
	quorum     *quorum
	properties map[string]string
	process    *rig.Process
}

// NewBroker prepares a cluster of one broker, without starting it.
func NewBroker(ctx context.Context, libs *Libs, o Options) (*Broker, error) {
	q, err := newQuorum(libs, o.Dir, 1)
	if err != nil {
		return nil, err
	}
	return newBroker(ctx, libs, o, 1, q)
}

// NewCluster prepares a cluster of several brokers, without starting them. They must be started at
// the same time, because each waits for the others.
func NewCluster(ctx context.Context, libs *Libs, o Options, brokers int) ([]*Broker, error) {
	q, err := newQuorum(libs, o.Dir, brokers)
	if err != nil {
		return nil, err
	}
	var all []*Broker
	for node := 1; node <= brokers; node++ {
		own := Options{Dir: filepath.Join(o.Dir, strconv.Itoa(node)), Properties: o.Properties}
		b, err := newBroker(ctx, libs, own, node, q)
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

// loopback checks a listen address, and replaces port 0 with a free port.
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
		l, err := net.Listen("tcp", listen) // fails if another broker has this port
		if err != nil {
			return "", fmt.Errorf("%w; for another port: make kafka ARGS='-listen 127.0.0.1:9093'", err)
		}
		return listen, l.Close()
	}
	free, err := rig.FreePort()
	return net.JoinHostPort(host, strconv.Itoa(free)), err
}

func (b *Broker) config() string { return filepath.Join(b.dir, "server.properties") }

// Data returns the folder with the broker's logs. It has a folder for each partition.
func (b *Broker) Data() string { return filepath.Join(b.dir, "data") }

// Addr returns the broker's address, host:port.
func (b *Broker) Addr() string { return b.listen }

// NodeID returns the broker's node.id, which counts from 1.
func (b *Broker) NodeID() int { return b.node }

// Listeners returns the default value of the broker's listeners property.
func (b *Broker) Listeners() string { return b.quorum.properties(b)["listeners"] }

// SetProperties replaces [Options.Properties]. It takes effect at the next Start.
func (b *Broker) SetProperties(properties map[string]string) error {
	b.properties = properties
	return os.WriteFile(b.config(), b.render(), 0o644)
}

// clusterID is a UUID as Kafka encodes it.
const clusterID = "Y2lzdGVybi1jZW50cmFsLQ"

// format formats the data folder if it is new.
func (b *Broker) format(ctx context.Context) error {
	if b.quorum.zookeeper != nil {
		return nil // only KRaft needs it
	}
	if _, err := os.Stat(filepath.Join(b.Data(), "meta.properties")); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	out, err := b.libs.Tool(ctx, "kafka.tools.StorageTool", "format", "-t", clusterID, "-c", b.config()).CombinedOutput()
	if err != nil {
		return fmt.Errorf("formatting %s: %w\n%s", b.Data(), err, out)
	}
	return nil
}

// Start runs the broker and returns when all its partitions are available.
func (b *Broker) Start(ctx context.Context) error {
	if err := b.quorum.zookeeper.start(); err != nil {
		return err
	}
	line := b.libs.line("kafka.Kafka", b.config())
	// JVM options must be before the name of the class.
	line = append([]string{"-Dorg.slf4j.simpleLogger.logFile=" + filepath.Join(b.dir, "broker.log")}, line...)
	p, err := rig.Start(nil, b.libs.java, line...)
	if err != nil {
		return err
	}
	b.process = p
	if err := b.await(ctx); err != nil {
		p.Kill()
		log, _ := os.ReadFile(filepath.Join(b.dir, "broker.log")) // a test removes the folder
		return fmt.Errorf("the broker in %s does not answer: %w\n%s%s", b.dir, err, p.Output(), log[max(0, len(log)-4000):])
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
			return errors.New("its process ended")
		case <-ctx.Done():
			return err
		case <-time.After(pollInterval):
		}
	}
}

// checkLeaders returns an error if a partition has no leader. After a kill, a broker answers before it
// has recovered all partitions.
func checkLeaders(ctx context.Context, a *kadm.Client) error {
	m, err := a.Metadata(ctx)
	if err != nil {
		return err
	}
	if len(m.Brokers) == 0 {
		return errors.New("its metadata have no broker")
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

// Kill ends the broker with SIGKILL.
func (b *Broker) Kill() {
	if b.process != nil {
		b.process.Kill()
	}
}

// Stop stops the broker with SIGTERM. If it takes longer than stopTimeout, it is killed, and Stop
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
	if errors.As(err, &status) && (status.ExitCode() == terminated || status.ExitCode() == interrupted) {
		return nil
	}
	return err
}

// Exited returns a channel that is closed when the broker's process has ended.
func (b *Broker) Exited() <-chan struct{} { return b.process.Exited() }

// PID returns the process id of the broker.
func (b *Broker) PID() int { return b.process.PID() }
