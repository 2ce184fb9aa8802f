package mosquitto

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"cistern/bridge/mqtt"
	"cistern/gossip/textfile"
)

// Note is about a line of a mosquitto.conf without an exact counterpart.
type Note struct {
	File   string
	Line   int
	Option string // key and value, but no password
	Reason string // and what the operator can do
	// Blocks is true if devices could not connect as before, or would have more rights.
	Blocks bool
}

// IsStep reports whether the note asks a person to do or check something. The other notes are about lines that are not needed.
func (n Note) IsStep() bool { return !strings.HasPrefix(n.Reason, "not needed") }

// comment returns the note as comment lines of a configuration. They are wrapped at 90 characters.
func (n Note) comment() string {
	var b strings.Builder
	fmt.Fprintf(&b, "##   %s:%d: %s", n.File, n.Line, n.Option)
	width := 90
	for word := range strings.FieldsSeq(n.Reason) {
		if width += 1 + len(word); width > 90 {
			b.WriteString("\n##      ")
			width = 9 + len(word)
		}
		b.WriteString(" " + word)
	}
	return b.String() + "\n"
}

// Options say where the configuration will be used.
type Options struct {
	Data      string // the data folder; "" for the default
	HasUplink bool   // the gateway has one already, so no bridge can become it
	// Copy returns the name under which the gateway finds a file with this content. name is a suggestion. If Copy is nil, the
	// configuration names Mosquitto's files, and passwords of bridges are left out.
	Copy func(name string, content []byte) string
}

// Result is the configuration of a gateway that replaces a Mosquitto.
type Result struct {
	Text   string // with the notes at its top
	Tables string // the part of Text with the listeners, sources and uplink
	Notes  []Note // first the steps, then the others; each sorted by their lines
}

// Import converts the mosquitto.conf in path.
func Import(path string, o Options) (*Result, error) {
	folder, err := filepath.Abs(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	w := &writer{Options: o, folder: folder, used: map[option]bool{}, uplink: o.HasUplink}
	if err := w.read(path, false); err != nil {
		return nil, err
	}
	if o.Data != "" {
		w.printf("\n[gateway]\ndata = %s\n", quote(o.Data))
	}
	w.writeGeneral()
	begin := w.text.Len()
	for _, l := range w.allListeners() {
		w.writeListener(l)
	}
	for _, b := range w.bridges {
		w.writeBridge(b)
	}
	tables := w.text.String()[begin:]
	w.writeLog()
	w.noteRest()
	slices.SortStableFunc(w.notes, func(a, b Note) int { return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line)) })
	r := &Result{Text: fmt.Sprintf("## Made by `cistern import-mosquitto %s`.\n", path), Tables: tables}
	for _, isStep := range []bool{true, false} {
		heading := map[bool]string{true: "##\n## Left for you to do or to check:\n", false: "##\n## Lines that are not needed:\n"}[isStep]
		for _, n := range w.notes {
			if n.IsStep() == isStep {
				r.Text, r.Notes, heading = r.Text+heading+n.comment(), append(r.Notes, n), ""
			}
		}
	}
	r.Text += w.text.String()
	return r, w.err
}

// writer writes the configuration of a gateway.
type writer struct {
	conf
	Options
	err      error  // of the first file that could not be copied
	folder   string // of the mosquitto.conf
	text     strings.Builder
	notes    []Note
	used     map[option]bool // lines that have a counterpart
	hasUsers bool            // there is a password file
	uplink   bool            // there is an [uplink.mqtt]
}

func (w *writer) printf(format string, args ...any) { fmt.Fprintf(&w.text, format, args...) }

// addNote adds a note about a line, and marks the line as used.
func (w *writer) addNote(o option, reason string, args ...any) {
	w.used[o] = true
	shown := o.key
	if o.value != "" && !strings.Contains(o.key, "password") && !strings.Contains(o.key, "psk") {
		shown += " " + o.value
	}
	w.notes = append(w.notes, Note{o.file, o.line, fmt.Sprintf("%.200s", strings.Map(printable, shown)), strings.Map(printable, fmt.Sprintf(reason, args...)), slices.Contains(blocking, o.key)})
}

// blocking has the options without which devices can't log in, use other topics, or have more rights. They only have notes if
// they were not converted.
var blocking = []string{"acl_file", "auth_plugin", "clientid_prefixes", "global_plugin", "mount_point", "plugin", "psk_file"}

// printable replaces control characters by a question mark.
func printable(r rune) rune {
	if r < ' ' || r == 0x7f {
		return '?'
	}
	return r
}

// use marks all lines of a key as used. It returns the last one, which is valid for Mosquitto.
func (w *writer) use(from options, key string) (option, bool) {
	for _, same := range from {
		if same.key == key {
			w.used[same] = true
		}
	}
	return from.find(key)
}

// noteRest adds notes about all unused lines.
func (w *writer) noteRest() {
	for _, o := range w.empty {
		w.addNote(o, "the value is missing")
	}
	for _, part := range append(append([]options{w.general}, w.listeners...), w.bridges...) {
		for _, o := range part {
			if isDefault := o.value == "false" && slices.Contains(perListener, o.key); !w.used[o] && !isDefault {
				w.addNote(o, "%s", reason(o))
			}
		}
	}
}

// writeFile writes a key that names a file. If the file does not exist, the path may be from a
// container, and writeFile looks for it in the folder of the mosquitto.conf. If it is not there either,
// the key is commented out, and gets a note.
func (w *writer) writeFile(from options, key, gatewayKey string) (written bool) {
	o, ok := w.use(from, key)
	if !ok {
		return false
	}
	path := o.value
	if !filepath.IsAbs(path) {
		path = filepath.Join(w.folder, path)
	}
	if !isFile(path) {
		beside := filepath.Join(w.folder, filepath.Base(path))
		if !isFile(beside) {
			w.addNote(o, "this file does not exist: copy it there, and remove the # before %s", gatewayKey)
			w.printf("# %s = %s\n", gatewayKey, quote(path))
			return false
		}
		path = beside
	}
	if w.Copy != nil {
		content, err := textfile.Read(path, copyBytesMax)
		w.err = cmp.Or(w.err, err)
		path = w.Copy(cmp.Or(map[string]string{"password_file": "users", "acl_file": "acl"}[key], filepath.Base(path)), content)
	}
	w.printf("%s = %s\n", gatewayKey, quote(path))
	return true
}

// copyBytesMax is the largest size of a file with users, rules or certificates.
const copyBytesMax = 16 << 20

func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

// quote returns a TOML string.
func quote(s string) string {
	s = strings.ReplaceAll(strings.Map(printable, strings.ToValidUTF8(s, "?")), `\`, `\\`)
	return `"` + strings.ReplaceAll(s, `"`, `\"`) + `"`
}

// writeGeneral writes the keys of [mqtt].
func (w *writer) writeGeneral() {
	w.printf("\n[mqtt]\n")
	w.use(w.general, "per_listener_settings")
	all := slices.Concat(append([]options{w.general}, w.listeners...)...)
	w.hasUsers = w.writeSharedFile(all, "password_file")
	w.writeSharedFile(all, "acl_file")
	if o, ok := w.use(all, "use_username_as_clientid"); ok && all.isTrue(o.key) {
		w.printf("user_as_client_id = true\n")
	}
	w.writeConnections()
	w.writeSessionExpiry()
	w.writeNumber(all, "max_packet_size", "packet_bytes_max", 128, mqtt.PacketBytesMax)
	w.writeNumber(all, "message_size_limit", "packet_bytes_max", 128, mqtt.PacketBytesMax)
	if o, ok := w.use(all, "max_keepalive"); ok {
		if n, err := strconv.Atoi(o.value); err == nil && n > 0 && n <= 18*60*60 {
			w.printf("keep_alive_max = \"%ds\"\n", n)
		}
	}
}

// expiryUnits has the units of persistent_client_expiration, in seconds. A month and a year are as long as in Mosquitto.
var expiryUnits = map[string]uint64{"s": 1, "h": 3600, "d": 86400, "w": 7 * 86400, "m": 30 * 86400, "y": 365 * 86400}

// writeSessionExpiry writes persistent_client_expiration as session_expiry.
func (w *writer) writeSessionExpiry() {
	o, ok := w.use(w.general, "persistent_client_expiration")
	if !ok {
		return
	}
	number := strings.TrimRight(o.value, "shdwmy")
	n, err := strconv.ParseUint(number, 10, 32)
	switch unit := o.value[len(number):]; {
	case err != nil || expiryUnits[unit] == 0:
		w.addNote(o, "this is not a number with h, d, w, m or y: set session_expiry in [mqtt]")
	case n*expiryUnits[unit] > 9999*86400:
		w.printf("session_expiry = \"0s\"\n")
	case unit == "s" || unit == "h":
		w.printf("session_expiry = %s\n", quote(o.value))
	default:
		w.printf("session_expiry = \"%dd\"\n", n*expiryUnits[unit]/86400)
	}
}

// writeConnections writes connections_max, the sum of the limits of all listeners. If a listener
// has no limit, it adds notes instead.
func (w *writer) writeConnections() {
	var limited options
	sum, listeners := 0, w.allListeners()
	for _, l := range listeners {
		o, _ := w.use(l, "max_connections")
		if n, err := strconv.Atoi(o.value); err == nil && n > 0 {
			limited = append(limited, o)
			sum += n
		}
	}
	if sum > 0 && len(limited) == len(listeners) {
		w.printf("connections_max = %d\n", min(sum, 100_000))
		return
	}
	for _, o := range limited {
		w.addNote(o, "not converted, because another listener has no limit: all listeners share connections_max in [mqtt]")
	}
}

// writeSharedFile writes a key that names a file for all listeners. In Mosquitto each listener can
// have its own file.
func (w *writer) writeSharedFile(all options, key string) (written bool) {
	first := slices.IndexFunc(all, func(o option) bool { return o.key == key })
	if first < 0 {
		return false
	}
	for _, o := range all[first+1:] {
		if o.key != key {
			continue
		}
		w.used[o] = true
		if o.value != all[first].value {
			w.addNote(o, "all listeners share one file: append this one to %s, and check for names that are in both", all[first].value)
		}
	}
	return w.writeFile(options{all[first]}, key, key)
}

// writeNumber writes the number in a line as gatewayKey, within the limits of that key. It skips 0,
// which is no limit in Mosquitto, so that the default is used.
func (w *writer) writeNumber(from options, key, gatewayKey string, low, high int) {
	o, ok := w.use(from, key)
	n, err := strconv.Atoi(o.value)
	if !ok || err != nil || n <= 0 || strings.Contains(w.text.String(), gatewayKey) {
		return
	}
	if n < low || n > high {
		w.addNote(o, "%s must be from %d to %d", gatewayKey, low, high)
	}
	w.printf("%s = %d\n", gatewayKey, max(low, min(n, high)))
}

// allListeners returns the listeners of the file, and one for the old options port and
// bind_address. Without any of them it returns Mosquitto's default, a listener on the loopback
// address.
func (w *writer) allListeners() []options {
	port, hasPort := w.use(w.general, "port")
	host, hasHost := w.use(w.general, "bind_address")
	if !hasPort && !hasHost && len(w.listeners) > 0 {
		return w.listeners
	}
	first := option{file: port.file, line: port.line, key: "listener", value: strings.TrimSpace(cmp.Or(port.value, "1883") + " " + host.value)}
	l := options{first}
	for _, o := range w.general {
		if slices.Contains(perListener, o.key) {
			l = append(l, o)
		}
	}
	if !hasPort && !hasHost && len(l) == 1 {
		l = options{{key: "listener", value: "1883 localhost"}, {key: "allow_anonymous", value: "true"}}
	}
	return append([]options{l}, w.listeners...)
}

// writeListener writes a listener. If its clients could not log in, or a certificate is missing, it
// gets the loopback address, and a note.
func (w *writer) writeListener(l options) {
	w.used[l[0]] = true
	host, port := listenerAddress(l)
	if port == "" {
		w.addNote(l[0], "a gateway has no unix sockets for devices: use 127.0.0.1 and a port")
		for _, o := range l {
			w.used[o] = true
		}
		return
	}
	w.printf("\n[[mqtt.listener]]\n")
	isComplete, clientsHaveOne := w.writeEncryption(l)
	isOpen := l.isTrue("allow_anonymous") || w.general.isTrue("allow_anonymous") && !w.general.isTrue("per_listener_settings")
	w.use(w.general, "allow_anonymous")
	w.use(l, "allow_anonymous")
	address := net.JoinHostPort(host, port)
	switch {
	case !isComplete:
		w.writeLoopback(l[0], address, "a certificate is missing")
	case isOpen || w.hasUsers || clientsHaveOne || host == "localhost" || net.ParseIP(host).IsLoopback():
		w.printf("address = %s\n", quote(address))
	default:
		w.writeLoopback(l[0], address, "there are no users: add them with `cistern user add NAME --file FILE`, and name that file with password_file in [mqtt]")
	}
	if isOpen {
		w.printf("anonymous = true\n")
	}
	if o, ok := w.use(l, "protocol"); ok && o.value == "websockets" {
		origins, _ := w.use(l, "websockets_origin")
		w.printf("websocket = true\norigins = [%s]\n", quote(cmp.Or(origins.value, "*")))
	}
}

// writeLoopback writes a loopback address instead of a listener's address. The problem is the reason,
// which a note tells the operator to solve.
func (w *writer) writeLoopback(o option, address, problem string) {
	_, port, _ := net.SplitHostPort(address)
	w.addNote(o, "%s. This listener uses 127.0.0.1 for now; change its address to %s after that", problem, quote(address))
	w.notes[len(w.notes)-1].Blocks = true
	w.printf("address = %s\n", quote("127.0.0.1:"+port))
}

// writeEncryption writes the TLS keys of a listener. isComplete is false if one of the
// files is missing. clientsHaveOne reports whether all clients log in with a certificate.
func (w *writer) writeEncryption(l options) (isComplete, clientsHaveOne bool) {
	if _, ok := l.find("certfile"); !ok {
		return true, false
	}
	begin := w.text.Len()
	hasCert, hasKey := w.writeFile(l, "certfile", "cert_file"), w.writeFile(l, "keyfile", "key_file")
	if !hasCert || !hasKey {
		w.commentOut(begin)
		return false, false
	}
	w.use(l, "require_certificate")
	if l.isTrue("require_certificate") {
		return w.writeClientCertificates(l)
	}
	if ca, ok := w.use(l, "cafile"); ok && ca.value != l.value("certfile") {
		w.addNote(ca, "not needed, since clients have no certificates. If the file has intermediate certificates of this listener, append them to cert_file")
	}
	return true, false
}

// writeClientCertificates writes the keys of a listener that requires client certificates. It
// returns the results of writeEncryption.
func (w *writer) writeClientCertificates(l options) (isComplete, clientsHaveOne bool) {
	if path, ok := w.use(l, "capath"); ok {
		w.addNote(path, "write the authorities into one file (cat %s/*.pem), and name it with ca_file", path.value)
	}
	if !w.writeFile(l, "cafile", "ca_file") {
		return false, false
	}
	isComplete = true
	if _, ok := l.find("crlfile"); ok {
		isComplete = w.writeFile(l, "crlfile", "crl_file") // without the list, revoked devices would get in
	}
	w.use(l, "use_identity_as_username")
	if o, ok := w.use(l, "use_subject_as_username"); ok && l.isTrue(o.key) {
		w.addNote(o, "the user name is only the common name: change the names in acl_file")
	} else if !l.isTrue("use_identity_as_username") {
		w.printf("certificate_user = \"none\"\n")
		return isComplete, false
	}
	return isComplete, true
}

// commentOut adds a # to the lines that were written since the text had the length from.
func (w *writer) commentOut(from int) {
	text := w.text.String()
	w.text.Reset()
	w.text.WriteString(text[:from])
	for line := range strings.Lines(text[from:]) {
		w.text.WriteString("# " + strings.TrimPrefix(line, "# "))
	}
}

// writeLog writes the level of the log.
func (w *writer) writeLog() {
	w.use(w.general, "log_type")
	if slices.ContainsFunc(w.general, func(o option) bool { return o.key == "log_type" && (o.value == "debug" || o.value == "all") }) {
		w.printf("\n[log]\nlevel = \"debug\"\n")
	}
}
