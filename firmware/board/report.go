package board

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"cistern/firmware/hardware"
	"cistern/gossip/base/sys"
)

// ReadReport returns the state of the board. It reads a few dozen small sysfs and procfs files and needs no
// special permissions. root is "/" except in tests.
func ReadReport(root string) *hardware.Report {
	r := &hardware.Report{
		Model:  cmp.Or(read(root, "proc/device-tree/model"), read(root, "sys/class/dmi/id/product_name")),
		Serial: read(root, "proc/device-tree/serial-number"),
		Disks:  []hardware.Disk{},
		BootID: read(root, "proc/sys/kernel/random/boot_id"),
	}
	_, _ = fmt.Sscan(read(root, "proc/uptime"), &r.Uptime) // the kernel always has this file
	for _, zone := range entries(root, "sys/class/thermal/thermal_zone*") {
		milli, err := strconv.Atoi(read(zone, "temp"))
		celsius := float64(milli) / 1000
		if err == nil && math.Abs(celsius) < maxCelsius {
			r.Temperatures = append(r.Temperatures, hardware.Temperature{Zone: filepath.Base(zone), Type: read(zone, "type"), Celsius: celsius})
		}
	}
	for _, monitor := range entries(root, "sys/class/hwmon/*") {
		if read(monitor, "name") == "rpi_volt" {
			// The driver updates the alarm every two seconds.
			r.Supply = &hardware.PowerSupply{UnderVoltage: read(monitor, "in0_lcrit_alarm") == "1"}
		}
	}
	for _, dir := range entries(root, "sys/block/*") {
		if d := readDisk(dir); d.Bytes > 0 && !virtual.MatchString(d.Device) {
			r.Disks = append(r.Disks, d)
		}
	}
	return r
}

// maxCelsius bounds plausible temperatures. Readings beyond it come from a disconnected sensor and are
// ignored.
const maxCelsius = 200

// virtual matches the block devices to ignore: RAM disks, image files, devices layered on other disks,
// optical drives, and the boot areas of an eMMC.
var virtual = regexp.MustCompile(`^(ram|loop|zram|dm-|md|sr|fd|nbd)\d|^mmcblk\d+(boot\d+|rpmb|gp\d+)$`)

// sectorBytes is the unit in which sysfs reports sizes, regardless of the device.
const sectorBytes = 512

func readDisk(dir string) hardware.Disk {
	device := filepath.Join(dir, "device")
	d := hardware.Disk{
		Device: filepath.Base(dir),
		Kind:   cmp.Or(map[string]string{"SD": hardware.SD, "MMC": hardware.EMMC}[read(device, "type")], hardware.Other),
		CID:    read(device, "cid"),
		Name:   cmp.Or(read(device, "name"), read(device, "model")),
		Serial: read(device, "serial"),
		PreEOL: map[string]string{"0x01": hardware.PreEOLNormal, "0x02": hardware.PreEOLWarning, "0x03": hardware.PreEOLUrgent}[read(device, "pre_eol_info")],

		WriteProtected: read(dir, "ro") == "1",
	}
	path, _ := filepath.EvalSymlinks(dir)
	d.Stick = read(dir, "removable") == "1" && strings.Contains(path, "/usb")
	// Values that can't be parsed stay 0, which means unknown.
	_, _ = fmt.Sscan(read(dir, "size"), &d.Bytes)
	if stat := strings.Fields(read(dir, "stat")); len(stat) > 6 {
		_, _ = fmt.Sscan(stat[6], &d.BytesWritten)
	}
	_, _ = fmt.Sscan(read(device, "life_time"), &d.LifeA, &d.LifeB) // tenths, rounded up: "0x01 0x02"
	d.Bytes = d.Bytes * sectorBytes
	d.BytesWritten = d.BytesWritten * sectorBytes
	d.LifeA = d.LifeA * 10
	d.LifeB = d.LifeB * 10
	return d
}

// DiskFor returns the disk that holds a directory, looking through encryption, logical volumes and loop
// devices. The result's Device is "" if the directory is in RAM, on an overlay, on the network, or spread
// over several disks.
func DiskFor(path string) hardware.Disk { return diskFor("/", path) }

// maxLayers bounds the search. In a container, the path of a backing file may lead back to the loop device
// itself.
const maxLayers = 8

func diskFor(root, path string) hardware.Disk {
	dir, err := filepath.EvalSymlinks(blockDeviceFor(root, path))
	for layer := 0; err == nil && layer < maxLayers; layer++ {
		if read(dir, "partition") != "" {
			dir = filepath.Dir(dir)
		}
		below := entries(dir, "slaves/*")
		if file := read(dir, "loop/backing_file"); file != "" {
			below = []string{blockDeviceFor(root, file)}
		}
		if len(below) == 0 {
			return readDisk(dir)
		}
		if len(below) > 1 {
			break
		}
		dir, err = filepath.EvalSymlinks(below[0])
	}
	return hardware.Disk{}
}

// blockDeviceFor returns the sysfs directory of the block device that holds file. If there is no such device,
// the returned directory does not exist.
func blockDeviceFor(root, file string) string {
	var s sys.Stat // no device has the number 0:0
	if info, err := os.Stat(file); err == nil {
		s, _ = sys.StatOf(info)
	}
	dir := filepath.Join(root, fmt.Sprintf("sys/dev/block/%d:%d", s.Major, s.Minor))
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	// btrfs reports synthetic device numbers, so use the source of the innermost mount instead.
	file, _ = filepath.Abs(file)
	if path, err := filepath.EvalSymlinks(file); err == nil {
		file = path
	}
	mounts, _ := os.ReadFile(filepath.Join(root, "proc/self/mounts"))
	var source, innermost string
	for line := range strings.Lines(string(mounts)) {
		f := strings.Fields(line)
		if len(f) > 1 && len(f[1]) >= len(innermost) && strings.HasPrefix(file+"/", strings.TrimSuffix(f[1], "/")+"/") {
			source = f[0]
			innermost = f[1]
		}
	}
	if !strings.HasPrefix(source, "/dev/") {
		return dir
	}
	if path, err := filepath.EvalSymlinks(filepath.Join(root, source)); err == nil { // /dev/mapper entries are symlinks
		source = path
	}
	return filepath.Join(root, "sys/class/block", filepath.Base(source))
}

// NamedLED is an LED in /sys/class/leds.
type NamedLED struct {
	Name    string `json:"name"`
	Trigger string `json:"trigger,omitempty"` // the kernel events that drive it: mmc0, heartbeat
}

// LEDs returns the named LEDs. It omits LEDs without a device, because they do not physically exist. A
// Raspberry Pi's kernel has two of those, "mmc0" and "default-on".
func LEDs(root string) []NamedLED {
	list := []NamedLED{}
	for _, device := range entries(root, ledsDir+"/*/device") {
		dir := filepath.Dir(device)
		list = append(list, NamedLED{filepath.Base(dir), ledTrigger(dir)})
	}
	return list
}

func entries(root, pattern string) []string {
	list, _ := filepath.Glob(filepath.Join(root, pattern)) // the patterns are valid
	return list
}

// read returns a sysfs or procfs value, or "" if there is none. Some values come straight from a chip, so
// everything except printable ASCII is removed.
func read(dir, name string) string {
	text, _ := os.ReadFile(filepath.Join(dir, name))
	return strings.TrimSpace(strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return -1
		}
		return r
	}, string(text)))
}

// HardwareID returns the board's serial number or, failing that, the permanent MAC address of the first
// built-in network interface. It returns "" if there is neither, as in most containers. root is as in
// ReadReport.
func HardwareID(root string) string {
	if serial := read(root, "proc/device-tree/serial-number"); serial != "" {
		return serial
	}
	for _, link := range entries(root, "sys/class/net/*") {
		device, err := filepath.EvalSymlinks(filepath.Join(link, "device"))
		if err == nil && !strings.Contains(device, "/usb") && read(link, "addr_assign_type") == "0" {
			return read(link, "address")
		}
	}
	return ""
}
