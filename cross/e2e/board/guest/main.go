//go:build linux

// Command guest is the only program on the emulated machines of cross/e2e/board. It uses GPIO lines and an LED
// as the agent does, and prints the results on the console.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"cistern/firmware/board"
)

func main() {
	if os.Getpid() != 1 {
		fmt.Fprintln(os.Stderr, "guest: this program only runs as the first process of an emulated machine")
		os.Exit(2)
	}
	if err := run(); err != nil {
		fmt.Println("FAILED", err)
	}
	fmt.Println("DONE")
	time.Sleep(time.Second) // let the console flush
	unix.Sync()
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF) // returns only if the machine cannot be powered off
	select {}
}

func run() error {
	for point, kind := range map[string]string{"/dev": "devtmpfs", "/proc": "proc", "/sys": "sysfs"} {
		if err := unix.Mount(kind, point, kind, 0, ""); err != nil {
			return fmt.Errorf("mounting %s: %w", point, err)
		}
	}
	// The kernel passes unknown command line options to init as environment variables.
	chip := os.Getenv("CHIP")
	led := os.Getenv("LED")
	line, err := strconv.Atoi(os.Getenv("LINE"))
	if err != nil {
		return fmt.Errorf("LINE: %w", err)
	}
	if driver := os.Getenv("UNBIND"); driver != "" { // the driver that uses the line
		if err := os.WriteFile("/sys/bus/platform/drivers/"+driver+"/unbind", []byte(driver), 0); err != nil {
			return err
		}
	}
	if os.Getenv("TWO_NAMES") != "" { // as on Raspberry Pi OS on a Pi 5
		if err := os.Symlink("gpiochip0", "/dev/gpiochip4"); err != nil {
			return err
		}
	}
	report, err := json.Marshal(board.ReadReport("/"))
	if err != nil {
		return err
	}
	fmt.Printf("REPORT %s\n", report)
	chips, err := board.Chips()
	fmt.Printf("CHIPS %+v %v\n", chips, err)
	return testLines(chip, line, led)
}

// testLines opens the power-fail line and the LED. If the LED is named, it checks that it blinks; otherwise
// it waits for the power to fail and return.
func testLines(chip string, line int, led string) error {
	c := board.Config{
		PowerFail: board.PowerFail{Line: board.Line{Chip: chip, Offset: line}, Settle: 10 * time.Millisecond},
		LED:       board.LED{Name: led},
	}
	if led == "" {
		c.LED.Line = board.Line{Chip: chip, Offset: line + 1}
	}
	b := board.Open(c)
	fmt.Printf("OPENED problems %v\n", b.Problems())
	_, err := unix.FcntlInt(0, unix.F_GETFD, 0)
	fmt.Printf("STDIN %v\n", err)
	second := board.Open(board.Config{Button: board.Button{Line: c.PowerFail.Line}})
	fmt.Printf("SECOND_OPEN %v\n", second.Problems())
	second.Close()
	b.Show(board.Failing)
	if led != "" {
		checkBlinking(led)
	} else {
		fmt.Println("WAITING")
		for _, kind := range []board.EventKind{board.PowerFailed, board.PowerBack} {
			select {
			case e := <-b.Events:
				fmt.Printf("EVENT %s (want %s), received after %v\n", e.Kind, kind, time.Since(e.At).Round(time.Millisecond))
			case <-time.After(time.Minute):
				return fmt.Errorf("no %s within a minute", kind)
			}
		}
	}
	began := time.Now()
	b.Close()
	fmt.Printf("STOPPED after %v\n", time.Since(began).Round(time.Millisecond))
	if led != "" {
		text, err := os.ReadFile("/sys/class/leds/" + led + "/trigger")
		fmt.Printf("LED trigger %s %v\n", bytes.TrimSpace(text), err)
	}
	return nil
}

// A fast-blinking LED toggles every 150 ms, so blinkChanges toggles take at least minBlinkTime, and longer on
// a busy host. maxBlinkTime only ends the wait for an LED that does not blink: TestPatterns in firmware/board
// checks the periods.
const (
	blinkChanges = 14
	minBlinkTime = 1500 * time.Millisecond
	maxBlinkTime = time.Minute
)

// checkBlinking reads the LED's state until it has changed often enough.
func checkBlinking(led string) {
	last := ""
	changes := 0
	began := time.Now()
	for ; changes < blinkChanges && time.Since(began) < maxBlinkTime; time.Sleep(10 * time.Millisecond) {
		state, err := os.ReadFile("/sys/class/leds/" + led + "/brightness")
		if err != nil {
			fmt.Println("FAILED", err)
			return
		}
		if string(state) != last {
			last = string(state)
			changes++
		}
	}
	took := time.Since(began)
	fmt.Printf("BLINKS %v: %d changes in %v\n", changes == blinkChanges && took >= minBlinkTime, changes, took.Round(time.Millisecond))
}
