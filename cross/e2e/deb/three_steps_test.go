//go:build verify

package deb

import (
	"bytes"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/vm"
	"cistern/gossip/base/human"
)

// The README's command prepares a card. An emulated board with the Raspberry Pi's kernel boots from it, and loses
// its power while devices publish. The commands that were printed for the card then work as they are, and
// Apache Kafka has each acknowledged reading once.
func TestThreeSteps(t *testing.T) {
	t.Run("arm64", func(t *testing.T) { threeSteps(t, "arm64", "127.7.0.1") })
	t.Run("armhf", func(t *testing.T) { threeSteps(t, "armhf", "127.7.0.2") })
}

// threeSteps makes the board reachable at the loopback address ip.
func threeSteps(t *testing.T, arch, ip string) {
	t.Parallel()
	kafka, address := startApacheKafka(t, func(port string) string { return "kafka.example.com:" + port })
	_, port, _ := net.SplitHostPort(address)
	l := newLaptop(t, "127.0.0.1 kafka.example.com\n"+ip+" from-imager.local\n")
	drive := t.TempDir()
	putFiles(t, drive, imagerFiles)
	if arch == "armhf" {
		putFiles(t, drive, map[string]string{"kernel.img": "", "kernel7.img": ""})
	}
	out := l.prepareCard(drive, port)
	checkContains(t, "card", out, []string{"the package for " + arch + "."})
	if strings.Contains(out, "Warning") {
		t.Errorf("got a warning:\n%s", out)
	}
	image := raspiosImage(t, arch, drive)
	key, err := os.ReadFile(filepath.Join(l.home, "cistern-site/site.key"))
	must(t, err)
	if !bootPartitionContains(t, image, key) {
		t.Fatal("the site's key is not on the card")
	}

	b := newBoard(t, image, "root=/dev/vda2 systemd.default_device_timeout_sec=600 systemd.default_timeout_start_sec=600")
	b.ports[mqttPort] = ip + ":1883"
	b.ports[8883] = ip + ":8883"
	b.boot()
	b.run(until("[ ! -e /boot/firmware/cistern ] || systemctl -q is-failed cistern-card") + "; ! cat /boot/firmware/cistern/log.txt")
	b.checkOutput(awaitReady+"; dpkg -s cistern", "Architecture: "+arch)
	publishOne := printed(t, out, "mosquitto_pub")
	l.run(publishOne)

	ledger := rig.NewLedger()
	password := regexp.MustCompile(`as admin with the password (\w+)`).FindStringSubmatch(out)[1] // the fleet uses many topics
	site := regexp.MustCompile(`of the site (\S+)\.`).FindStringSubmatch(out)[1]
	fleet := rig.StartFleet(t.Context(), b.ports[mqttPort], ledger, devices, 10*publishInterval, waitForBoot, func(d *rig.Device) {
		d.Configure = func(o *mqtt.ClientOptions) { o.SetUsername("admin").SetPassword(password) }
	})
	must(t, ledger.AwaitAcked(within(t, maxStep), ackedFirst))
	b.cutPowerDuringWrite(maxWrites, seed(t))
	must(t, b.card.WriteBack())
	if bootPartitionContains(t, image, key) {
		t.Error("the site's key can still be read from the FAT partition")
	}
	b.boot()
	must(t, ledger.AwaitAcked(within(t, maxBoot), ackedFirst))
	must(t, fleet.Stop())
	b.run(awaitDrained)
	b.checkOutput("findmnt -no OPTIONS /", "commit=60")

	var readings []string
	result, err := ledger.Compare(func(visit func(topic string, payload []byte)) error {
		return fakekafka.NewReader(kafka.Addr()).Each(within(t, maxStep), site+"."+stream, func(r fakekafka.Record) {
			if r.Key == "sensor-1/temp" {
				readings = append(readings, string(r.Value))
			} else {
				visit(r.Key, r.Value)
			}
		})
	})
	must(t, err)
	if !result.OK() || fmt.Sprint(readings) != "[21.5]" {
		t.Errorf("got %+v and the readings %q, want each acknowledged message once and in order, and 21.5", result, readings)
	}
	report := l.run(untilKnown(printed(t, out, "go run ./agent/cistern verify")))
	checkContains(t, "cistern verify", report, []string{site, " " + human.Count(result.Arrived+1) + " "})
	t.Log(report)

	t.Log("the power-off request for a held button")
	b.run("groupadd -f --system gpio; cp /usr/share/doc/cistern/examples/gpio.conf /etc/systemd/system/cistern.service.d/; systemctl daemon-reload; systemctl restart cistern")
	_, _ = b.try(`. <(tr '\0' '\n' </proc/$(` + mainPID + `)/environ | grep ^CISTERN_); touch $CISTERN_POWEROFF`) // the shell may exit first
	if end, err := b.vm.AwaitStop(within(t, maxStep)); err != nil || end != vm.PowerOff {
		t.Errorf("the machine stopped: got %s, %v, want %s", end, err, vm.PowerOff)
	}
}

// untilKnown returns a script that repeats `cistern verify` while the status reports are not recent enough.
func untilKnown(verify string) string {
	return "until out=$(" + verify + " 2>&1); do case $out in *'exit status 8') sleep 5;; *) echo \"$out\"; exit 1;; esac; done; echo \"$out\""
}

// startApacheKafka returns a broker, and the address of its listener for gateways. advertise returns what they are told
// to connect to, given that listener's port.
func startApacheKafka(t *testing.T, advertise func(port string) string) (b *apachekafka.Broker, address string) {
	libs, err := apachekafka.FetchLibs(t.Context(), clone+"/build/kafka", t.Logf)
	must(t, err)
	b, err = apachekafka.NewBroker(t.Context(), libs, apachekafka.Options{Dir: t.TempDir()})
	must(t, err)
	t.Cleanup(b.Kill)
	address, err = rig.FreeAddress()
	must(t, err)
	_, port, _ := net.SplitHostPort(address)
	properties := map[string]string{
		"listeners":                      b.Listeners() + ",PLANT://" + address,
		"advertised.listeners":           "PLAINTEXT://" + b.Addr() + ",PLANT://" + advertise(port),
		"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,PLANT:PLAINTEXT",
	}
	maps.Copy(properties, apachekafka.LongSessions)
	must(t, b.SetProperties(properties))
	must(t, b.Start(t.Context()))
	return b, address
}

// laptop runs commands in the clone, with a home directory and host names of its own.
type laptop struct {
	t    *testing.T
	home string
}

func newLaptop(t *testing.T, hosts string) *laptop {
	l := &laptop{t, t.TempDir()}
	putFiles(t, l.home, map[string]string{"hosts": "127.0.0.1 localhost\n" + hosts})
	return l
}

func (l *laptop) run(script string) string {
	l.t.Helper()
	const enter = `mount --bind "$1/hosts" /etc/hosts; cd "$2"
export GOCACHE=$(go env GOCACHE) GOMODCACHE=$(go env GOMODCACHE) GOENV=$(go env GOENV); export HOME=$1 XDG_CONFIG_HOME=
`
	return tool(l.t, "unshare", "--mount", "sh", "-ec", enter+script, "sh", l.home, clone)
}

// prepareCard runs the README's command with another drive and port, and returns its output.
func (l *laptop) prepareCard(drive, kafkaPort string) string {
	readme, err := os.ReadFile(clone + "/README.md")
	must(l.t, err)
	match := regexp.MustCompile(`(?m)^\$ (go run ./cross/card) \S+ (kafka.example.com):9092$`).FindStringSubmatch(string(readme))
	if match == nil {
		l.t.Fatal("the README has no command for a card")
	}
	debsMu.Lock()
	defer debsMu.Unlock()
	return l.run(fmt.Sprintf("%s %s %s:%s", match[1], drive, match[2], kafkaPort))
}

// The layout of Raspberry Pi OS, in MiB.
const bootStart, rootStart, cardEnd = 8, 136, 1536

// raspiosImage returns an SD card image whose FAT partition has the files of drive.
func raspiosImage(t *testing.T, arch, drive string) string {
	root, path := raspiosRoot(t, arch), filepath.Join(t.TempDir(), "raspios.img")
	putFiles(t, root, map[string]string{"etc/fstab": "/dev/vda1 /boot/firmware vfat defaults 0 2\n/dev/vda2 / ext4 defaults,noatime 0 1\n"})
	tool(t, "sh", "-ec", "echo "+vm.Host+" kafka.example.com >>"+root+"/etc/cloud/templates/hosts.debian.tmpl") // in place of DNS
	tool(t, "sh", "-ec", fmt.Sprintf(`truncate -s %[4]dM %[1]s; printf 'start=%[2]dMiB, size=%[5]dMiB, type=c\nstart=%[3]dMiB\n' | sfdisk -q %[1]s
mkfs.vfat -F 32 -s 1 -n BOOTFS --offset $((%[2]d * 2048)) %[1]s $((%[5]d * 1024)); mcopy -s -i %[1]s@@%[2]dM %[6]s/* ::
mke2fs -q -t ext4 -E offset=$((%[3]d << 20)) -d %[7]s %[1]s $((%[4]d - %[3]d))M`, path, bootStart, rootStart, cardEnd, rootStart-bootStart, drive, root))
	return path
}

// bootPartitionContains searches all of the FAT partition, including its deleted files.
func bootPartitionContains(t *testing.T, image string, text []byte) bool {
	partition := tool(t, "dd", "if="+image, "bs=1M", fmt.Sprint("skip=", bootStart), fmt.Sprint("count=", rootStart-bootStart), "status=none")
	return bytes.Contains([]byte(partition), text)
}
