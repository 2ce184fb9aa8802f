package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"
	"unicode"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

// style is the parameter of an SGR escape sequence.
type style string

const (
	plain  style = ""
	bold   style = "1"
	dim    style = "2"
	red    style = "1;31"
	green  style = "32"
	yellow style = "33"
	cyan   style = "1;36"
)

// span is text without control characters.
type span struct {
	style style
	text  string
}

type line []span

func (l line) render(color bool) string {
	var b strings.Builder
	for _, s := range l {
		if color && s.style != plain {
			fmt.Fprintf(&b, "\x1b[%sm%s\x1b[0m", s.style, s.text)
		} else {
			b.WriteString(s.text)
		}
	}
	return b.String()
}

// truncate returns the first width characters of l.
func (l line) truncate(width int) (short line) {
	for _, s := range l {
		text := []rune(s.text)
		text = text[:min(len(text), width)]
		width -= len(text)
		short = append(short, span{s.style, string(text)})
	}
	return short
}

// Escape sequences of xterm and compatible terminals.
const (
	enterScreen = "\x1b[?25l\x1b[?2004h" // hide the cursor, and mark pasted text
	leaveScreen = "\x1b[?25h\x1b[?2004l"
	wrapOff     = "\x1b[?7l"
	wrapOn      = "\x1b[?7h"
	eraseLine   = "\x1b[2K"
	eraseAll    = "\x1b[H\x1b[2J"
	pasteStart  = "[200~" // after ESC
	pasteEnd    = "[201~"
)

// plainInterval is how often the counters are printed without a terminal.
const plainInterval = 5 * time.Second

// screen is the playground's input and output. On a terminal it reads single keys, and redraws each frame in
// place, below the intro. Otherwise it prints the lines that have changed.
type screen struct {
	in, out *os.File
	saved   *term.State // the terminal's previous mode; nil without a terminal
	color   bool
	err     error // of the first write that failed

	intro      []line
	shown      []string  // the lines of the previous frame
	size       [2]int    // the terminal's width and height at that frame
	event      string    // the latest event
	countersAt time.Time // when the counters were last printed, without a terminal
}

func openScreen(in, out *os.File) *screen {
	s := &screen{in: in, out: out}
	capable := os.Getenv("TERM") != "" && os.Getenv("TERM") != "dumb"
	if capable && term.IsTerminal(int(out.Fd())) && !inBackground(in) {
		s.saved, _ = term.MakeRaw(int(in.Fd())) // fails if in is not a terminal
	}
	if s.saved != nil {
		s.color = os.Getenv("NO_COLOR") == ""
		s.write(enterScreen)
	}
	return s
}

// inBackground reports whether f is a terminal that belongs to another job. Reading it would suspend this one.
func inBackground(f *os.File) bool {
	foreground, err := unix.IoctlGetInt(int(f.Fd()), unix.TIOCGPGRP)
	return err == nil && foreground != unix.Getpgrp()
}

// close restores the terminal.
func (s *screen) close() {
	if s.saved != nil {
		s.write(leaveScreen + "\r\n")
		_ = term.Restore(int(s.in.Fd()), s.saved)
	}
}

func (s *screen) write(text string) {
	if s.err == nil {
		_, s.err = io.WriteString(s.out, text)
	}
}

// printIntro prints the lines above the frames.
func (s *screen) printIntro(lines []line) {
	s.intro = lines
	s.print(lines)
}

// print prints lines that stay as they are.
func (s *screen) print(lines []line) {
	newline := "\n"
	if s.saved != nil {
		newline = "\r\n" // in raw mode
	}
	for _, l := range lines {
		s.write(l.render(s.color) + newline)
	}
}

func (s *screen) show(f frame) {
	if s.saved != nil {
		s.redraw(f)
	} else {
		s.printChanges(f)
	}
}

func (s *screen) printChanges(f frame) {
	if s.shown == nil {
		s.print([]line{append(line{label("keys")}, f.keys...)})
	}
	if f.event != "" {
		s.print([]line{{{plain, "> " + f.event}}})
	}
	var texts []string
	for _, l := range slices.Concat(f.gateways, []line{f.uplink, f.own, {label("health"), f.health}}) {
		text := l.render(false)
		if text != "" && !slices.Contains(s.shown, text) {
			s.print([]line{l})
		}
		texts = append(texts, text)
	}
	s.shown = texts
	if f.event != "" || time.Since(s.countersAt) >= plainInterval {
		s.countersAt = time.Now()
		s.print([]line{f.counters})
	}
}

// redraw replaces the previous frame, on whose last line the cursor is. It skips the lines that are unchanged,
// because terminals drop the selection in a line that is rewritten.
func (s *screen) redraw(f frame) {
	width, height, err := term.GetSize(int(s.out.Fd()))
	if err != nil || width == 0 {
		width, height = 80, 24
	}
	if f.event != "" {
		s.event = f.event
	}
	health, moreHealth := splitLine(f.health.text, width-labelWidth)
	event, moreEvent := splitLine(s.event, width)
	lines := slices.Concat(f.gateways, []line{
		f.uplink, f.counters, f.own,
		{label("health"), {f.health.style, health}},
		{label(""), {f.health.style, moreHealth}},
		{{bold, event}},
		{{bold, moreEvent}},
		f.keys,
	})
	lines = lines[max(0, len(lines)-height):] // the cursor can't move above the top row

	size := [2]int{width, height}
	if s.shown != nil && size != s.size { // the terminal may have rewrapped the lines
		s.write(eraseAll)
		s.print(s.intro)
		s.shown = nil
	}
	s.size = size

	var b strings.Builder
	b.WriteString(wrapOff + "\r") // a line with wide characters must not take a second row
	if len(s.shown) > 1 {
		fmt.Fprintf(&b, "\x1b[%dA", len(s.shown)-1)
	}
	texts := make([]string, len(lines))
	for i, l := range lines {
		if i > 0 {
			b.WriteString("\r\n")
		}
		if texts[i] = l.truncate(width).render(s.color); s.shown == nil || texts[i] != s.shown[i] {
			b.WriteString(eraseLine + texts[i])
		}
	}
	s.shown = texts
	s.write(b.String() + "\r" + wrapOn)
}

// splitLine splits text at the last space that leaves the first part at most width bytes long.
func splitLine(text string, width int) (first, rest string) {
	if len(text) <= width || width < 1 {
		return text, ""
	}
	space := strings.LastIndexByte(text[:width+1], ' ')
	if space < 0 {
		return text, ""
	}
	return text[:space], text[space+1:]
}

// keys returns the keys that the user presses. The channel stays open at the end of the input. In raw mode,
// Ctrl-C is a key instead of a signal; it calls interrupt.
func (s *screen) keys(ctx context.Context, interrupt func()) <-chan byte {
	keys := make(chan byte, 16) // so that Ctrl-C gets past keys that are waiting
	if inBackground(s.in) {
		return keys
	}
	go readKeys(s.in, func(key byte) {
		if key == ctrlC {
			interrupt()
			return
		}
		select {
		case keys <- key:
		case <-ctx.Done():
		}
	})
	return keys
}

const (
	ctrlC  = 0x03
	escape = 0x1b
)

// readKeys calls press with Ctrl-C and each letter or digit in r, in lower case. It skips escape sequences and
// pasted text: a command that is pasted into the wrong terminal must not kill gateways and quit.
func readKeys(r io.Reader, press func(key byte)) {
	in := bufio.NewReader(r)
	pasting := false
	for {
		key, err := in.ReadByte()
		switch {
		case err != nil:
			return
		case key == ctrlC:
			press(key)
		case key == escape:
			switch readSequence(in) {
			case pasteStart:
				pasting = true
			case pasteEnd:
				pasting = false
			}
		case pasting || key > unicode.MaxASCII:
		case unicode.IsLetter(rune(key)) || unicode.IsDigit(rune(key)):
			press(byte(unicode.ToLower(rune(key))))
		}
	}
}

// readSequence reads the rest of an escape sequence, such as "[1;5C" or "OP". It returns "" for the Esc key,
// which arrives alone.
func readSequence(in *bufio.Reader) string {
	var sequence []byte
	for in.Buffered() > 0 || len(sequence) > 0 {
		b, err := in.ReadByte()
		sequence = append(sequence, b)
		introducer := len(sequence) == 1 && (b == '[' || b == 'O')
		parameter := len(sequence) > 1 && b >= '0' && b <= '?'
		if err != nil || (!introducer && !parameter) {
			break
		}
	}
	return string(sequence)
}
