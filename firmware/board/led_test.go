package board

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"periph.io/x/conn/v3/gpio"

	"cistern/gossip/base/await"
)

// record samples an LED for the duration d and returns one character per 50 ms: # for on, . for off.
func record(f *fakeChip, offset int, d time.Duration) string {
	var b strings.Builder
	for range d / (50 * ms) {
		time.Sleep(25 * ms)
		if f.pin(offset).Read() == gpio.Low { // the line is active low
			b.WriteByte('#')
		} else {
			b.WriteByte('.')
		}
		time.Sleep(25 * ms)
	}
	return b.String()
}

func TestPatterns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeChip(t)
		b := f.openBoard(Config{LED: LED{Line: Line{Chip: "fake", Offset: 2, ActiveLow: true}}})
		off := func(n int) string { return strings.Repeat(".", n) }
		on := func(n int) string { return strings.Repeat("#", n) }
		for _, test := range []struct {
			p    Pattern
			want string
		}{
			{Dark, off(60)},
			{OK, on(57) + off(3) + on(10)},
			{NoUplink, "####" + off(30) + "####"},
			{SiteProblem, "####......####" + off(30) + "####"},
			{DiskProblem, "####......####......####" + off(30) + "####"},
			{Failing, "###...###...###"},
			{ShuttingDown, on(20) + off(20) + on(20)},
			{OK, off(20) + on(20)}, // ignored after ShuttingDown
			{SafeToCut, "###" + off(97) + "###"},
		} {
			b.Show(test.p)
			b.Show(test.p) // does not restart the pattern
			if got := record(f, 2, time.Duration(len(test.want))*50*ms); got != test.want {
				t.Errorf("%s:\n got %s\nwant %s", test.p, got, test.want)
			}
		}
		if b.Shown() != SafeToCut {
			t.Errorf("got pattern %s, want %s", b.Shown(), SafeToCut)
		}
	})
}

func TestNamedLEDTriggerIsRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := writeFiles(t, map[string]string{
			"sys/class/leds/ACT/trigger": "none [mmc0] timer", "sys/class/leds/ACT/brightness": "3", "sys/class/leds/ACT/max_brightness": "255",
		})
		dir := filepath.Join(root, ledsDir, "ACT")
		check := func(want string) {
			t.Helper()
			if got := read(dir, "trigger") + " " + read(dir, "brightness"); got != want {
				t.Errorf("trigger and brightness: got %s, want %s", got, want)
			}
		}
		b := open(Config{LED: LED{Name: "ACT"}}, root, nil)
		synctest.Wait()
		check("none 0")
		b.Show(Failing)
		synctest.Wait()
		check("none 255")
		synctest.Sleep(short)
		check("none 0")
		b.Close()
		check("mmc0 0")
	})
}

func TestPolarityOfNamedLED(t *testing.T) {
	const pi5, pi4 = "Raspberry Pi 5 Model B Rev 1.0\x00", "Raspberry Pi 4 Model B Rev 1.5\x00"
	gpios := func(line, flags byte) string { return string([]byte{0, 0, 0, 13, 0, 0, 0, line, 0, 0, 0, flags}) }
	act := LED{Name: "ACT"}
	for name, test := range map[string]struct {
		model, gpios string
		led          LED
		wantLit      string
	}{
		"Pi 5":                  {pi5, gpios(9, 1), act, "0"},
		"Pi 5, another tree":    {pi5, "", act, "0"},
		"Pi 500":                {"Raspberry Pi 500 Rev 1.0\x00", gpios(9, 1), act, "0"},
		"CM5":                   {"Raspberry Pi Compute Module 5 Lite Rev 1.0\x00", gpios(9, 1), act, "0"},
		"act_led_activelow=off": {pi5, gpios(9, 0), act, "1"},
		"act_led_gpio=17":       {pi5, gpios(17, 1), act, "1"},
		"Pi 5, the red LED":     {pi5, gpios(9, 1), LED{Name: "PWR"}, "1"},
		"Pi 5, set to high":     {pi5, gpios(9, 1), LED{Name: "ACT", HasPolarity: true}, "1"},
		"Pi 5, set to low":      {pi5, gpios(9, 1), LED{Name: "ACT", HasPolarity: true, Line: Line{ActiveLow: true}}, "0"},
		"Pi 4":                  {pi4, gpios(42, 0), act, "1"},
		"Pi 4, set to low":      {pi4, gpios(42, 0), LED{Name: "ACT", HasPolarity: true, Line: Line{ActiveLow: true}}, "0"},
		"Pi Zero 2 W":           {"Raspberry Pi Zero 2 W Rev 1.0\x00", gpios(29, 1), act, "1"},
		"without a device tree": {"", "", act, "1"},
	} {
		dir := ledsDir + "/" + test.led.Name
		root := writeFiles(t, map[string]string{
			dir + "/trigger": "none [mmc0]", dir + "/max_brightness": "1", dir + "/brightness": "",
			"proc/device-tree/model": test.model, "proc/device-tree/leds/led-act/gpios": test.gpios,
		})
		setLight, release, err := openLight(test.led, root, nil)
		await.NoError(t, err)
		for _, on := range []bool{true, false} {
			await.NoError(t, setLight(on))
			if got := read(root, dir+"/brightness"); got == "" || (got == test.wantLit) != on {
				t.Errorf("%s: on=%t gives the brightness %q, where %s is lit", name, on, got, test.wantLit)
			}
		}
		release()
	}
}

func TestRemovedLEDIsAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := writeFiles(t, map[string]string{
			"sys/class/leds/ACT/trigger": "none [mmc0] timer", "sys/class/leds/ACT/brightness": "3", "sys/class/leds/ACT/max_brightness": "255",
		})
		b := open(Config{LED: LED{Name: "ACT"}}, root, nil)
		defer b.Close()
		synctest.Wait()
		if err := os.RemoveAll(filepath.Join(root, ledsDir, "ACT")); err != nil {
			t.Fatal(err)
		}
		b.Show(Failing)
		synctest.Wait()
		if p := b.Problems(); len(p) != 1 {
			t.Errorf("got problems %v, want one", p)
		}
	})
}
