package board

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"cistern/firmware/hardware"
)

// writeFiles creates a fake sysfs and procfs tree.
func writeFiles(t *testing.T, files map[string]string) (root string) {
	t.Helper()
	root = t.TempDir()
	for path, content := range files {
		path = filepath.Join(root, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestReadReport(t *testing.T) {
	for name, test := range map[string]struct {
		files map[string]string
		want  string
	}{
		"a Raspberry Pi 3 with an SD card": {map[string]string{
			"proc/device-tree/model":                 "Raspberry Pi 3 Model B Rev 1.2\x00",
			"proc/device-tree/serial-number":         "00000000a3b1c2d4\x00",
			"sys/class/thermal/thermal_zone0/temp":   "51540",
			"sys/class/thermal/thermal_zone0/type":   "cpu-thermal",
			"sys/class/thermal/cooling_device0/type": "cpufreq",
			"sys/class/hwmon/hwmon0/name":            "cpu_thermal",
			"sys/class/hwmon/hwmon1/name":            "rpi_volt",
			"sys/class/hwmon/hwmon1/in0_lcrit_alarm": "1",
			"sys/block/loop0/size":                   "100",
			"sys/block/mmcblk0/size":                 "31116288",
			"sys/block/mmcblk0/ro":                   "1",
			"sys/block/mmcblk0/stat":                 "   18232     6113  1424898    95341     8452    11207   525432   211832        0   101644   307173",
			"sys/block/mmcblk0/device/type":          "SD",
			"sys/block/mmcblk0/device/cid":           "035344534c31364780a1b2c3d4013800",
			"sys/block/mmcblk0/device/name":          "SL16G",
			"sys/block/mmcblk0/device/serial":        "0xa1b2c3d4",
			"sys/block/mmcblk1/size":                 "0", // an empty slot
		}, `{"model":"Raspberry Pi 3 Model B Rev 1.2","serial":"00000000a3b1c2d4",
"temperatures":[{"zone":"thermal_zone0","type":"cpu-thermal","celsius":51.54}],
"supply":{"under_voltage":true,"under_voltage_since_start":false},
"disks":[{"device":"mmcblk0","kind":"SD","bytes":15931539456,"cid":"035344534c31364780a1b2c3d4013800","name":"SL16G","serial":"0xa1b2c3d4",
"write_protected":true,"bytes_written_since_boot":269021184}]}`},
		"a Compute Module with an eMMC and an NVMe disk": {map[string]string{
			"sys/class/hwmon/hwmon0/name":            "rpi_volt",
			"sys/class/hwmon/hwmon0/in0_lcrit_alarm": "0",
			"sys/block/mmcblk0/size":                 "61071360",
			"sys/block/mmcblk0/stat":                 "5000 2000 900000 30000 1200000 300000 98765432 500000 0 400000 530000",
			"sys/block/mmcblk0/device/type":          "MMC",
			"sys/block/mmcblk0/device/life_time":     "0x0b 0x01",
			"sys/block/mmcblk0/device/pre_eol_info":  "0x03",
			"sys/block/mmcblk0boot0/size":            "8192",
			"sys/block/nvme0n1/size":                 "500118192",
			"sys/block/nvme0n1/device/model":         "Raspberry Pi SSD 256GB       ",
			"sys/block/nvme0n1/device/serial":        "RPI0123456789",
		}, `{"supply":{"under_voltage":false,"under_voltage_since_start":false},
"disks":[{"device":"mmcblk0","kind":"eMMC","bytes":31268536320,"life_used_a_percent":110,"life_used_b_percent":10,"pre_eol":"urgent",
"bytes_written_since_boot":50567901184},
{"device":"nvme0n1","kind":"other","bytes":256060514304,"name":"Raspberry Pi SSD 256GB","serial":"RPI0123456789","bytes_written_since_boot":0}]}`},
		"a PC": {map[string]string{"sys/class/dmi/id/product_name": "UNO-2271G"}, `{"model":"UNO-2271G","disks":[]}`},
		"invalid values": {map[string]string{
			"proc/device-tree/model":                "Pi\x1b[31m\n\xff",
			"sys/class/thermal/thermal_zone0/temp":  "hot",
			"sys/class/thermal/thermal_zone1/temp":  "-274000",
			"sys/class/thermal/thermal_zone2/type":  "no temperature",
			"sys/block/mmcblk0/size":                "many",
			"sys/block/mmcblk1/size":                "100",
			"sys/block/mmcblk1/stat":                "1 2 3",
			"sys/block/mmcblk1/device/life_time":    "x",
			"sys/block/mmcblk1/device/pre_eol_info": "0x04",
		}, `{"model":"Pi[31m","disks":[{"device":"mmcblk1","kind":"other","bytes":51200,"bytes_written_since_boot":0}]}`},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := json.Marshal(ReadReport(writeFiles(t, test.files)))
			if err != nil {
				t.Fatal(err)
			}
			if want := strings.ReplaceAll(test.want, "\n", ""); string(got) != want {
				t.Errorf("\n got %s\nwant %s", got, want)
			}
		})
	}
}

func TestDiskID(t *testing.T) {
	for want, d := range map[string]hardware.Disk{
		"cid-ab":          {CID: "ab", Serial: "0x01"},
		"serial-SSD-0001": {Name: "SSD", Serial: "0001"},
		"":                {Name: "SSD"},
	} {
		if got := d.ID(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestDiskFor(t *testing.T) {
	data := t.TempDir()
	var s unix.Stat_t
	if err := unix.Stat(data, &s); err != nil {
		t.Fatal(err)
	}
	number := fmt.Sprintf("sys/dev/block/%d:%d", unix.Major(uint64(s.Dev)), unix.Minor(uint64(s.Dev)))
	for name, test := range map[string]struct {
		device       string // the device that gets the directory's device number
		source       string // source of the directory's mount
		want         string
		lowEndurance bool
	}{
		"an SD card":                     {device: "mmcblk0", want: "mmcblk0", lowEndurance: true},
		"its partition":                  {device: "mmcblk0/mmcblk0p4", want: "mmcblk0", lowEndurance: true},
		"encrypted":                      {device: "dm-0", want: "mmcblk0", lowEndurance: true},
		"LVM on that":                    {device: "dm-1", want: "mmcblk0", lowEndurance: true},
		"an image file":                  {device: "loop0", want: "mmcblk0", lowEndurance: true},
		"btrfs":                          {source: "/dev/mmcblk0p4", want: "mmcblk0", lowEndurance: true},
		"encrypted btrfs":                {source: "/dev/mapper/data", want: "mmcblk0", lowEndurance: true},
		"a USB stick":                    {device: "usb1/sdb", want: "sdb", lowEndurance: true},
		"an SSD on USB":                  {device: "usb1/sdc", want: "sdc"},
		"an SSD in a hot-swap bay":       {device: "sda", want: "sda"},
		"RAID":                           {device: "md0"},
		"a loop device backed by itself": {device: "loop1"},
		"tmpfs":                          {source: "tmpfs"},
	} {
		root := writeFiles(t, map[string]string{
			"sys/devices/mmcblk0/device/type": "SD", "sys/devices/mmcblk0/mmcblk0p4/partition": "4", "dev/dm-0": "",
			"sys/devices/sda/removable": "1", "sys/devices/usb1/sdb/removable": "1", "sys/devices/usb1/sdc/removable": "0",
			"sys/devices/loop0/loop/backing_file": "/no/such/image", "sys/devices/loop1/loop/backing_file": data,
			"proc/self/mounts": fmt.Sprintf("/dev/mmcblk0p4 / btrfs rw 0 0\n%s %s btrfs rw 0 0", cmp.Or(test.source, "none"), data),
		})
		const partition = "sys/devices/mmcblk0/mmcblk0p4"
		links := map[string]string{
			"sys/class/block/mmcblk0p4": partition, "sys/class/block/dm-0": "sys/devices/dm-0", "dev/mapper/data": "dev/dm-0",
			"sys/devices/dm-0/slaves/mmcblk0p4": partition, "sys/devices/dm-1/slaves/dm-0": "sys/devices/dm-0",
			"sys/devices/md0/slaves/sda": "sys/devices/sda", "sys/devices/md0/slaves/sdb": "sys/devices/usb1/sdb",
		}
		if test.device != "" {
			links[number] = "sys/devices/" + test.device
		}
		for path, to := range links {
			path = filepath.Join(root, path)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.Symlink(filepath.Join(root, to), path); err != nil {
				t.Fatal(err)
			}
		}
		if got := diskFor(root, data); got.Device != test.want || got.IsLowEndurance() != test.lowEndurance {
			t.Errorf("%s: got %+v, want %q, low endurance: %t", name, got, test.want, test.lowEndurance)
		}
	}
	if got := DiskFor("/proc"); got.Device != "" {
		t.Errorf("/proc: got disk %q, want none", got.Device)
	}
}

func TestLEDsWithoutDeviceAreOmitted(t *testing.T) {
	root := writeFiles(t, map[string]string{
		"sys/class/leds/ACT/trigger": "none [mmc0] timer", "sys/class/leds/ACT/device/uevent": "",
		"sys/class/leds/default-on/trigger": "none [default-on]", // has no device
	})
	if got := LEDs(root); len(got) != 1 || got[0] != (NamedLED{"ACT", "mmc0"}) {
		t.Errorf("got %+v, want only ACT", got)
	}
}

// The ID does not depend on interfaces that come and go, or on random addresses.
func TestHardwareID(t *testing.T) {
	files := map[string]string{
		"sys/class/net/docker0/address": "virtual", "sys/class/net/docker0/addr_assign_type": "0",
		"sys/class/net/eth0/address": "random", "sys/class/net/eth0/addr_assign_type": "1", "sys/class/net/eth0/device/uevent": "",
		"sys/class/net/eth1/address": "built-in", "sys/class/net/eth1/addr_assign_type": "0", "sys/class/net/eth1/device/uevent": "",
	}
	if got := HardwareID(writeFiles(t, files)); got != "built-in" {
		t.Errorf("got %q, want the permanent address", got)
	}
	files["proc/device-tree/serial-number"] = "a3b1c2d4\x00"
	if got := HardwareID(writeFiles(t, files)); got != "a3b1c2d4" {
		t.Errorf("got %q, want the serial number", got)
	}
}
