package apachekafka

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"cistern/cross/internal/rig"
)

// quorum describes a cluster's KRaft controllers or, for Kafka 2, its ZooKeeper.
type quorum struct {
	controllers []string   // addresses, ordered by node ID
	zookeeper   *zookeeper // nil for KRaft
	clusterID   string     // for KRaft: a UUID in Kafka's encoding, which differs for each installation
}

func newQuorum(libs *Libs, dir string, brokers int) (*quorum, error) {
	q := &quorum{clusterID: base64.RawURLEncoding.EncodeToString([]byte(rand.Text()[:16]))}
	for range brokers {
		controller, err := loopback("")
		if err != nil {
			return nil, err
		}
		q.controllers = append(q.controllers, controller)
	}
	if strings.HasPrefix(libs.version, "2.") {
		q.zookeeper = &zookeeper{libs: libs, dir: filepath.Join(dir, "zookeeper"), listen: q.controllers[0]}
	}
	return q, nil
}

// properties returns the properties that b needs to find the other brokers.
func (q *quorum) properties(b *Broker) map[string]string {
	if q.zookeeper != nil {
		return map[string]string{
			"broker.id":                       fmt.Sprint(b.node),
			"zookeeper.connect":               q.zookeeper.listen,
			"zookeeper.session.timeout.ms":    "1000",                                  // a killed broker can restart after this long
			"zookeeper.connection.timeout.ms": fmt.Sprint(startTimeout.Milliseconds()), // ZooKeeper is starting at the same time
			"listeners":                       "PLAINTEXT://" + b.listen,
		}
	}
	var voters []string
	for i, controller := range q.controllers {
		voters = append(voters, fmt.Sprintf("%d@%s", i+1, controller))
	}
	return map[string]string{
		"process.roles":                  "broker,controller",
		"node.id":                        fmt.Sprint(b.node),
		"controller.quorum.voters":       strings.Join(voters, ","),
		"controller.listener.names":      "CONTROLLER",
		"listeners":                      "PLAINTEXT://" + b.listen + ",CONTROLLER://" + q.controllers[b.node-1],
		"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
		"broker.session.timeout.ms":      "2000", // short for the same reason as with ZooKeeper
		"broker.heartbeat.interval.ms":   "400",

		"initial.broker.registration.timeout.ms": fmt.Sprint(startTimeout.Milliseconds()), // by default it exits after a minute
	}
}

// zookeeper is a ZooKeeper process. Unless it is killed, it runs until the current process exits.
type zookeeper struct {
	libs        *Libs
	dir, listen string

	mu      sync.Mutex
	process *rig.Process
}

// start starts ZooKeeper if it is not running. It does nothing if z is nil.
func (z *zookeeper) start() error {
	if z == nil {
		return nil
	}
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.process != nil {
		return nil
	}
	if err := os.MkdirAll(z.dir, 0o755); err != nil {
		return err
	}
	host, port, err := net.SplitHostPort(z.listen)
	if err != nil {
		return err
	}
	// Sessions expire only on a tick. With the default tick of 3 s, a killed broker's old session would
	// prevent it from restarting.
	config := fmt.Sprintf("tickTime=100\ndataDir=%s\nclientPortAddress=%s\nclientPort=%s\nadmin.enableServer=false\nminSessionTimeout=1000\nmaxSessionTimeout=3600000\n", z.dir, host, port)
	file := filepath.Join(z.dir, "zookeeper.properties")
	if err := os.WriteFile(file, []byte(config), 0o644); err != nil {
		return err
	}
	z.process, err = rig.Start(nil, z.libs.java, z.libs.javaArgs("org.apache.zookeeper.server.ZooKeeperServerMain", file)...)
	return err
}

// kill ends ZooKeeper if it is running. It does nothing if z is nil.
func (z *zookeeper) kill() {
	if z == nil {
		return
	}
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.process != nil {
		z.process.Kill()
		z.process = nil
	}
}
