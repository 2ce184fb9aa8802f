package config

import (
	"cmp"
	"encoding/json/jsontext"
	"fmt"
	"net"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"cistern/agent/config/configdata"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/operator"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/pace"
	"cistern/bridge/kafka"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/firmware/board"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
)

// validate checks the constraints that sample.toml cannot express and fills in defaults that depend on other
// options.
func (d *document) validate(c *Config) {
	d.validateGateway(c)
	d.validateSite(&c.Site)
	d.validateVIP(c)
	d.validateStreams(c.Streams)
	d.validateListeners(c)
	d.validateRouteOrder(c.MQTT.Routes)
	d.validateRoutes(c)
	d.validateDownlink(c)
	d.validateStorage(c)
	d.validateBridges(c)
	d.validateUplink(&c.Uplink)
	d.validateProxy(&c.Uplink.Proxy)
	d.validateSASL(&c.Uplink.Kafka)
	d.validateStreamTopics(c)
	d.validateStreamTimes(c)
	d.validateBoard(&c.Board)
	d.validateRequired(c)
}

// require reports a problem with the option at path unless condition holds.
func (d *document) require(condition bool, path, hint, problem string, args ...any) {
	if !condition {
		d.fail(path, hint, problem, args...)
	}
}

// isSet reports whether any file sets the option or table at path.
func (d *document) isSet(path string) bool {
	_, ok := d.at[path]
	return ok
}

// hasOptionsIn reports whether any file sets an option in table.
func (d *document) hasOptionsIn(table string) bool {
	for path := range d.at {
		if strings.HasPrefix(path, table+".") {
			return true
		}
	}
	return false
}

// validateRequired reports required options that are missing from list entries and from non-empty tables.
func (d *document) validateRequired(c *Config) {
	for path, v := range c.values() {
		table, key := split(path)
		hasError := slices.ContainsFunc(d.errors, func(e *configdata.Error) bool { return e.Key == path })
		if !v.IsZero() || hasError {
			continue
		}
		if listEntry := strings.HasSuffix(table, "]"); !listEntry && !d.hasOptionsIn(table) {
			continue
		}
		for _, k := range optionsIn(table) {
			if k.key == key && k.required {
				d.fail(table, "for example "+k.example, "%s is missing", key)
			}
		}
	}
}

func (d *document) validateGateway(c *Config) {
	d.require(c.Gateway.Site != "", "gateway.site", "", "is empty; the upstream needs it to tell sites apart")
	d.require(c.Gateway.Data != "", "gateway.data", "", "is empty; it must name a directory")
	err := sitekey.CheckName(c.Gateway.Name)
	d.require(err == nil || c.Gateway.Name == "" || !c.IsSite(), "gateway.name", "on a site this name is part of the gateway's certificate", "%s", err)
	if c.Status.HTTP != "" {
		d.validateAddress("status.http", c.Status.HTTP, "127.0.0.1:7612")
	}
	for _, name := range c.Status.Hosts {
		d.require(name != "" && !strings.ContainsAny(name, "/*: "), "status.hosts", "", "has %q; must look like \"gateway-1.plant.example\"", name)
	}
	hasCertificate := c.Status.CertFile != ""
	d.require(hasCertificate == (c.Status.KeyFile != ""), "status", "", "cert_file and key_file go together")
	d.require(!hasCertificate || c.Status.HTTP != "", "status.cert_file", "add http, such as \":7612\"", "needs an address")
	err = validateSocket(c.Status.Socket)
	d.require(err == nil, "status.socket", "", "%s", err)

	c.Machine.Check(func(key, problem string) { d.fail("machine."+key, "", "%s", problem) })
}

// smallSegmentBytes is the segment size used when max_bytes is too small for the default size.
const smallSegmentBytes = 2 << 20

// usedLanes returns the number of lanes that the streams need.
func (c *Config) usedLanes() int {
	lanes := map[string]bool{metadata.DefaultLane: true}
	for _, s := range c.Streams {
		lanes[s.Lane] = true
	}
	return len(lanes)
}

// MinDiskBytes returns the free space that a new data directory needs: the journal's minimum, as much again for its
// reserves and other files, and an open and a reserved segment for each additional lane. A larger max_bytes needs up to
// twice that, because it sets the size of the local reserve, which would leave nothing for the backlog.
func (c *Config) MinDiskBytes() int64 {
	least := 2 * int64(minSegments+c.usedLanes()-1) * c.Internal.SegmentBytes
	return min(max(c.Storage.MaxBytes, least), 2*least)
}

// validateStorage chooses a segment size that leaves every lane enough segments.
func (d *document) validateStorage(c *Config) {
	const minBytes = minSegments * smallSegmentBytes
	limit := c.Storage.MaxBytes
	segments := int64(minSegments + c.usedLanes() - 1) // each additional lane keeps one segment open
	if limit == 0 || limit >= segments*c.Internal.SegmentBytes {
		return
	}
	c.Internal.SegmentBytes = smallSegmentBytes
	d.require(limit >= minBytes, "storage.max_bytes", "0 uses 80 % of the file system", "is %s; the journal needs at least %s", human.Bytes(limit), human.Bytes(minBytes))
}

func (d *document) validateSite(s *Site) {
	if s.KeyFile == "" && s.Address != "" {
		d.fail("site.virtual_ip", "give this host the address in its network settings, or create a site with `cistern site init --install`", "moves between the gateways of a site, and this gateway is standalone")
		return
	}
	if s.KeyFile == "" {
		// Any other option in [site] shows that the operator wants a site. Without a site key, each gateway
		// would run standalone and hold the only replica of its records.
		wantsNoSite := d.isSet("site.key_file") || !d.hasOptionsIn("site")
		d.require(wantsNoSite && reflect.DeepEqual(*s, d.defaults.Site), "site",
			"create a key with `cistern site init` on your workstation, and set key_file to it on every gateway", "a site needs a key")
		return
	}
	d.completeSite(s)
	_, err := operator.ParseAll(s.Operators)
	d.require(err == nil, "site.operators", "`cistern operator` prints the line for this list", "%s", err)
	const example = "10.0.0.5:7610"
	d.validateAddress("site.gossip", s.Gossip, example)
	d.validateAddress("site.listen", s.Listen, example)
	for _, a := range s.Join {
		d.validateRemote("site.join", a, example)
	}
	bareHost := !strings.ContainsAny(s.Advertise, ": ") || net.ParseIP(s.Advertise) != nil
	isAddress := s.Advertise == "" || (!isWildcard(s.Advertise) && bareHost)
	d.require(isAddress, "site.advertise", "the ports come from gossip and listen", "is %q; must be the IP address or host name that others connect to", s.Advertise)
}

func (d *document) validateStreams(streams []metadata.StreamConfig) {
	names := map[string]bool{}
	for i, s := range streams {
		path := fmt.Sprintf("stream[%d]", i)
		err := metadata.ValidateStreamName(s.Name)
		switch {
		case s.Name == "": // see validateRequired
		case s.Name == metadata.AuditStream && s.Partitions != 1:
			d.fail(path+".partitions", "", "is %d; the audit log has one partition", s.Partitions)
		case metadata.IsReserved(s.Name) && s.Name != metadata.AuditStream:
			d.fail(path+".name", "", "is %q; names that begin with %s are reserved for the gateway", s.Name, metadata.ReservedPrefix)
		case err != nil:
			d.fail(path+".name", "", "%s", err)
		case names[s.Name]:
			d.fail(path+".name", "each stream is declared once", "%q was declared above", s.Name)
		}
		names[s.Name] = true
		d.require(s.Replicas == 0 || s.MinInsync <= s.Replicas, path+".min_insync", "", "is %d; at most %d is allowed (the value of replicas)", s.MinInsync, s.Replicas)
	}
}

func (d *document) validateListeners(c *Config) {
	for i, l := range c.MQTT.Listeners {
		path := fmt.Sprintf("mqtt.listener[%d]", i)
		d.validateListener(path, path+".address", l.Address, "0.0.0.0:1883", &l.Server)
		d.require(l.Passwords != mqtt.IgnorePasswords || l.Anonymous, path+".passwords", "add anonymous = true, or remove this line",
			"is %q, which lets in clients without a valid password", l.Passwords)
		d.require(l.ACLFile == "" || !l.SkipACL, path+".skip_acl", "remove one of them", "contradicts acl_file of this listener")
		d.require(l.WebSocket || len(l.Origins) == 0, path+".origins", "", "needs websocket = true")
	}
	k := &c.Kafka
	if k.Address == "" {
		return
	}
	d.validateListener("kafka", "kafka.listen", k.Address, "0.0.0.0:9092", &k.Server)
	if strings.Contains(k.Advertise, ":") && net.ParseIP(k.Advertise) == nil {
		d.validateRemote("kafka.advertise", k.Advertise, "gateway-1.local:9092")
		return
	}
	d.require(k.Advertise == "" || (!isWildcard(k.Advertise) && !strings.Contains(k.Advertise, " ")), "kafka.advertise", "",
		"is %q; must be the host that clients connect to, or host:port", k.Advertise)
}

// validateListener checks a listener's address and certificates. path is the listener's table and addressPath
// its address option.
func (d *document) validateListener(path, addressPath, address, example string, s *certs.Server) {
	d.validateAddress(addressPath, address, example)
	d.require((s.CertFile == "") == (s.KeyFile == ""), path, "", "cert_file and key_file go together")
	hasTLSOptions := s.ChainFile != "" || len(s.Versions) > 0 || len(s.CipherSuites) > 0
	d.require(!hasTLSOptions || s.CertFile != "", path, "add cert_file and key_file", "chain_file, tls_versions and cipher_suites have no effect without TLS")
	if _, _, err := certs.VersionRange(s.Versions); err != nil {
		d.fail(path+".tls_versions", "", "%s", err)
	}
	if _, err := certs.Suites(s.CipherSuites); err != nil {
		d.fail(path+".cipher_suites", "docs/guides/secure.md lists the cipher suites", "%s", err)
	}
	d.require(s.CAFile == "" || s.CertFile != "", path+".ca_file", "", "is for client certificates, which need cert_file and key_file as well")
	d.require(s.CRLFile == "" || s.CAFile != "", path+".crl_file", "add ca_file, the CAs that sign client certificates", "has no effect without ca_file")
	d.require(s.CAFile != "" || (s.ClientCertificate == certs.Required && s.CertificateUser == certs.CommonName), path,
		"add ca_file, the CAs that sign client certificates", "client_certificate and certificate_user have no effect without ca_file")
}

// validateRouteOrder reports routes that can never match. Such a route may be meant to keep messages on site.
func (d *document) validateRouteOrder(routes []record.Route) {
	var above []string
	for i, r := range routes {
		if !packet.ValidFilter(r.Filter) {
			continue // see validateRoutes
		}
		if wider := topicmap.Shadowing(above, r.Filter); wider != "" {
			d.fail(fmt.Sprintf("mqtt.route[%d].filter", i), fmt.Sprintf("the first matching route is used: move it above the route for %q, or remove it", wider),
				"is %q, which can never match: the routes above it take all of these topics", r.Filter)
		}
		above = append(above, r.Filter)
	}
}

// validateRoutes reports routes to undeclared streams. If there is no catch-all route, it adds one to the
// default stream and declares that stream if necessary.
func (d *document) validateRoutes(c *Config) {
	names := []string{metadata.DefaultStream}
	for _, s := range c.Streams {
		names = append(names, s.Name)
	}
	hasCatchAll := false
	used := false
	for i, r := range c.MQTT.Routes {
		path := fmt.Sprintf("mqtt.route[%d]", i)
		if r.Filter != "" {
			d.validateFilter(path+".filter", r.Filter)
		}
		d.require(!strings.HasPrefix(r.Filter, "$"), path+".filter", "", "is %q; topics that start with $ are never stored", r.Filter)
		hint := cmp.Or(didYouMean(r.Stream, names), fmt.Sprintf("add [[stream]] with name = %q", r.Stream))
		d.require(slices.Contains(names, r.Stream), path+".stream", hint, "stream %q is not declared", r.Stream)
		d.require(!metadata.IsDownlink(r.Stream), path+".stream", "", "is %q; only [downlink] writes to this stream", r.Stream)
		d.require(r.Stream != metadata.AuditStream, path+".stream", "", "is %q; only the gateway writes to the audit log", r.Stream)
		hasCatchAll = hasCatchAll || r.Filter == "#"
		used = used || r.Stream == metadata.DefaultStream
	}
	if !hasCatchAll {
		c.MQTT.Routes = append(c.MQTT.Routes, d.defaults.MQTT.Routes...)
	}
	if _, declared := c.Stream(metadata.DefaultStream); !declared && (used || !hasCatchAll) {
		c.Streams = append(c.Streams, d.defaults.Streams...)
	}
}

// maxSchedule is the maximum number of time spans in a schedule.
const maxSchedule = 24

// maxALPN is the length limit of an ALPN protocol name, in bytes (RFC 7301).
const maxALPN = 255

func (d *document) validateUplink(u *Uplink) {
	d.require(len(u.Hours) <= maxSchedule, "uplink.schedule", "", "has %d entries; at most %d are allowed", len(u.Hours), maxSchedule)
	for _, span := range u.Hours {
		window, err := pace.ParseWindow(span)
		d.require(err == nil, "uplink.schedule", "", "%s", err)
		u.Schedule = append(u.Schedule, window)
	}
	for _, key := range []string{"uplink.kafka.brokers", "uplink.mqtt.url"} {
		d.require(len(u.Kafka.Brokers) == 0 || u.MQTT.URL == "", key, "keep one of them",
			"a gateway can have only one uplink, but there are uplink.kafka.brokers and uplink.mqtt.url")
	}
	for _, b := range u.Kafka.Brokers {
		d.validateRemote("uplink.kafka.brokers", b, "kafka.example.com:9092")
	}
	literal := strings.NewReplacer("{site}", "", "{stream}", "").Replace(u.Kafka.Topic)
	d.require(!strings.ContainsAny(literal, "{}"), "uplink.kafka.topic", "the placeholders are {site} and {stream}", "is %q, which has an unknown placeholder", u.Kafka.Topic)
	d.validateTLS("uplink.kafka.tls", &u.Kafka.TLS)
	d.validateBroker("uplink.mqtt", u.MQTT.URL, u.MQTT.ClientID, u.MQTT.User, u.MQTT.PasswordFile, &u.MQTT.TLS)
	d.validateALPN("uplink.mqtt", u.MQTT.ALPN, u.MQTT.TLS)
	d.require(!strings.ContainsAny(u.MQTT.Prefix, "+#\x00") && !strings.HasPrefix(u.MQTT.Prefix, "$"), "uplink.mqtt.prefix", "",
		"is %q; a topic must not contain + or #, or begin with $", u.MQTT.Prefix)
	d.require(!strings.ContainsAny(u.MQTT.Space, "+#\x00"), "uplink.mqtt.space", "", "is %q; a topic must not contain + or #", u.MQTT.Space)
}

func (d *document) validateALPN(table, alpn string, t certs.Client) {
	d.require(alpn == "" || t.Enabled, table+".alpn", "use an mqtts:// url", "needs TLS")
	d.require(len(alpn) <= maxALPN, table+".alpn", "", "has %d bytes; at most %d are allowed", len(alpn), maxALPN)
}

// validateStreamTopics checks the Kafka topic of each stream.
func (d *document) validateStreamTopics(c *Config) {
	for i, s := range c.Streams {
		path := "uplink.kafka.topic"
		if s.Topic != "" {
			path = fmt.Sprintf("stream[%d].topic", i)
			err := metadata.ValidateStreamName(kafkasink.TopicName(s.Topic, c.Gateway.Site, s.Name))
			d.require(err == nil, path, "use up to 200 letters, digits, . _ and -, and the placeholders {site} and {stream}", "is %q, which gives no valid Kafka topic", s.Topic)
			d.require(s.NeedsDeclaration(), path, "remove it", "can't be set for the built-in stream %q", s.Name)
			d.require(c.Uplink.Upstream() != UpstreamMQTT, path, "remove it", "names a Kafka topic, but the upstream is an MQTT broker")
		}
		err := c.CheckStreamTopic(s)
		d.require(err == nil, path, "give the stream another topic", "the stream %q %v", s.Name, err)
	}
}

// validateStreamTimes checks where each stream finds the time in a payload.
func (d *document) validateStreamTimes(c *Config) {
	for i, s := range c.Streams {
		if s.Time == "" {
			continue
		}
		path := fmt.Sprintf("stream[%d].time", i)
		const hint = `write "/rx/time" for {"rx":{"time":…}}, "/list/0" for an array's first element, ~1 for a / in a name, and ~0 for a ~`
		d.require(jsontext.Pointer(s.Time).IsValid(), path, hint, "is %.80q, which is not a JSON pointer", s.Time)
		d.require(len(s.Time) <= metadata.MaxPointerBytes, path, "", "has %d bytes; at most %d are allowed", len(s.Time), metadata.MaxPointerBytes)
		d.require(s.NeedsDeclaration(), path, "remove it", "can't be set for the built-in stream %q", s.Name)
		d.require(c.Uplink.Upstream() != UpstreamMQTT, path, "remove it, and set it on the gateway that sends to Kafka",
			"sets timestamps in Kafka, but the upstream is an MQTT broker")
	}
}

// validateDownlink checks [downlink] and declares its streams. An operator may declare them explicitly to
// change their retention or lane.
func (d *document) validateDownlink(c *Config) {
	const example = `for example topic = "` + DefaultCommandTopic + `"`
	down := &c.Downlink
	for _, filter := range down.Allow {
		d.validateFilter("downlink.allow", filter)
	}
	if down.Topic == "" {
		d.require(len(down.Allow) == 0, "downlink.allow", example, "has no effect without the Kafka topic")
		return
	}
	if len(down.Allow) == 0 && c.Uplink.Upstream() != UpstreamKafka {
		down.Topic = "" // no device expects commands, so the section can wait for the day that the site gets Kafka
		return
	}
	switch c.Uplink.Upstream() {
	case UpstreamNone:
		d.fail("downlink.topic", "set brokers in [uplink.kafka]", "needs a Kafka cluster to read from")
	case UpstreamKafka:
		for _, topic := range []string{down.TopicOf(c.Gateway.Site), kafkasink.TopicName(c.Uplink.Kafka.Topic, c.Gateway.Site, metadata.ReceiptsStream)} {
			if err := metadata.ValidateStreamName(topic); err != nil {
				d.fail("downlink.topic", example+", and a site name of letters, digits, - and _", "%q is not a valid Kafka topic name: %s", topic, err)
				break
			}
		}
		topic := down.TopicOf(c.Gateway.Site)
		reserved := topic == metadata.StatusStream || strings.Contains(topic, metadata.ReceiptsStream)
		d.require(!reserved, "downlink.topic", example, "is %q, which is named like a status report or delivery receipt topic", down.Topic)
	case UpstreamMQTT:
		const problem = "needs Kafka as the upstream, since an MQTT broker can't keep commands safely"
		const hint = `remove [downlink], and add a [[bridge]] with direction = "in": see docs/guides/bridges.md`
		d.fail("downlink.topic", hint, problem)
	}
	d.require(c.HasSiteName(), "gateway.site", `give the site a unique name, such as site = "plant-7" in [gateway]`,
		"is %q, the name of every unnamed site; with [downlink], all of them would receive the same commands", c.Gateway.Site)
	for _, name := range []string{metadata.CommandsStream, metadata.ReceiptsStream} {
		i := slices.IndexFunc(c.Streams, func(s metadata.StreamConfig) bool { return s.Name == name })
		if i < 0 {
			i = len(c.Streams)
			c.Streams = append(c.Streams, metadata.DefaultStreamConfig(name))
		}
		s := &c.Streams[i]
		d.require(s.Partitions == 1, fmt.Sprintf("stream[%d].partitions", i), "", "is %d; the streams of [downlink] have one partition", s.Partitions)
		s.SiteOnly = name == metadata.CommandsStream
		s.Acks = metadata.AcksAll
	}
}

func (d *document) validateProxy(p *Proxy) {
	if p.URL != "" {
		d.validateURL("uplink.proxy.url", p.URL, "http://host:3128", "socks5://host:1080")
	}
	d.validateUser("uplink.proxy", p.User, p.PasswordFile)
}

// saslExtension matches an extension of OAUTHBEARER (RFC 7628, section 3.1).
var saslExtension = regexp.MustCompile(`^[A-Za-z]+=[ -~]+$`)

// validateSASL checks the SASL options. It also enables TLS for AWS_MSK_IAM unless the file disables it,
// because MSK only offers IAM over TLS.
func (d *document) validateSASL(k *Kafka) {
	const path = "uplink.kafka.sasl"
	if !d.hasOptionsIn(path) {
		return
	}
	s := &k.SASL
	isIAM := s.Mechanism == kafka.AWSMSKIAM
	d.require(isIAM || s.CredentialsFile == "", path+".credentials_file", "", "needs mechanism = %q", kafka.AWSMSKIAM)
	switch {
	case isIAM:
		const hint = `write aws_access_key_id and aws_secret_access_key into a file, as in ~/.aws/credentials, and name it in credentials_file`
		d.require(s.CredentialsFile != "", path, hint, "credentials_file is missing")
		d.require(s.User+s.PasswordFile == "", path, "remove them", "user and password_file have no effect with %s", kafka.AWSMSKIAM)
		k.TLS.Enabled = k.TLS.Enabled || !d.isSet("uplink.kafka.tls.enabled")
	case s.TokenFile == "":
		d.require(s.User != "", path, `for example user = "gateway-1"`, "user is missing")
		d.require(s.PasswordFile != "", path, `for example password_file = "/etc/cistern/kafka-password"`, "password_file is missing")
	}
	if s.Mechanism != kafka.OAuthBearer {
		d.require(s.TokenFile+s.TokenURL+s.Scope+s.Audience+s.CAFile == "" && len(s.Extensions) == 0, path, "",
			"token_file, token_url, scope, audience, ca_file and extensions need mechanism = %q", kafka.OAuthBearer)
		return
	}
	d.require((s.TokenFile == "") != (s.TokenURL == ""), path, "", "%s needs either token_file or token_url", kafka.OAuthBearer)
	d.require(s.Audience == "" || s.TokenFile == "", path+".audience", "remove it, and set it in the process that writes token_file", "has no effect with token_file")
	if s.TokenURL != "" {
		u, err := url.Parse(s.TokenURL)
		httpURL := err == nil && (u.Scheme == "https" || u.Scheme == "http")
		d.require(httpURL && u.User == nil && u.Host != "", path+".token_url", "",
			`must look like "https://login.example.com/oauth2/token", without user and password`)
		d.require(s.CAFile == "" || !httpURL || u.Scheme == "https", path+".ca_file", "start token_url with https://, or remove ca_file",
			"has no effect with this token_url: the client secret would not be encrypted")
	}
	for _, e := range s.Extensions {
		d.require(saslExtension.MatchString(e), path+".extensions", "", `has %q; must look like "logicalCluster=lkc-123"`, e)
	}
}

func (d *document) validateBoard(b *board.Config) {
	d.require(b.LED.Name == "" || b.LED.Chip == "", "board.led.name", "keep one of them", "can't be used together with chip and line")
	b.LED.HasPolarity = b.LED.Name != "" && d.isSet("board.led.active")
	for table, chip := range map[string]string{"board.power_fail": b.PowerFail.Chip, "board.button": b.Button.Chip, "board.led": b.LED.Chip} {
		named := d.isSet(table+".chip") || d.isSet(table+".name")
		d.require(named || !d.hasOptionsIn(table), table, "`cistern board` lists the available hardware", "chip is missing")
		d.require(chip == "" || d.isSet(table+".line"), table+".chip", "add line = N; `gpioinfo` or the board's manual shows the number", "names a chip, but line is missing")
	}
}

// validateFilter reports an invalid topic filter.
func (d *document) validateFilter(path, filter string) {
	d.require(packet.ValidFilter(filter), path, "", "%q is not a topic filter: + (one level) and # (all remaining levels) must each occupy a whole level", filter)
}

// validateAddress reports an address that is not host:port. It returns whether the address is valid.
func (d *document) validateAddress(path, address, example string) bool {
	host, port, err := net.SplitHostPort(address)
	if _, notANumber := strconv.ParseUint(port, 10, 16); err == nil && notANumber != nil {
		err = fmt.Errorf("the port is %q; allowed values are 0 to 65535", port)
	} else if err == nil && host == "" && strings.Trim(port, "0") == "" {
		err = fmt.Errorf("host and port are missing")
	}
	d.require(err == nil, path, fmt.Sprintf("addresses look like %q", example), "%q is not an address: %s", address, err)
	return err == nil
}

// validateRemote reports an address that can't be the destination of a connection.
func (d *document) validateRemote(path, address, example string) {
	if d.validateAddress(path, address, example) {
		host, port, _ := net.SplitHostPort(address)
		d.require(!isWildcard(host) && strings.Trim(port, "0") != "", path, "", "%q is not an address to connect to; addresses look like %q", address, example)
	}
}

// maxClientID is the maximum length of a client ID in bytes. Brokers may have a lower limit.
const maxClientID = 256

// validateBroker checks the options for connecting to an MQTT broker. The URL's scheme determines whether TLS
// is enabled, and a TLS table that contradicts it is an error.
func (d *document) validateBroker(path, address, clientID, user, passwordFile string, t *certs.Client) {
	d.require(len(clientID) <= maxClientID, path+".client_id", "", "has %d bytes; at most %d are allowed", len(clientID), maxClientID)
	d.validateTLS(path+".tls", t)
	t.Enabled = address != "" && d.validateURL(path+".url", address, "mqtt://host:1883", "mqtts://host:8883")
	d.validateUser(path, user, passwordFile)

	// For Kafka, the table alone enables TLS, even an empty one. Whoever expects that here would send the password
	// in clear text. Options at their defaults are no such sign: `cistern config show --all` prints them.
	hasOptions := t.CAFile+t.CertFile+t.KeyFile+t.ServerName != "" || t.SkipHostnameCheck || t.MinVersion == "1.3"
	isEmptyTable := d.isSet(path+".tls") && !d.hasOptionsIn(path+".tls")
	if address != "" && !t.Enabled && (hasOptions || isEmptyTable) {
		d.fail(path+".tls", "start url with mqtts://, or remove this table", "has no effect with this url: the connection would not be encrypted")
	}
}

// validateURL reports a URL whose scheme matches neither of the examples plain and encrypted. It returns
// whether the scheme matches encrypted.
func (d *document) validateURL(path, text, plain, encrypted string) bool {
	u, err := url.Parse(text)
	if err == nil && u.User != nil {
		d.fail(path, "use user and password_file", "secrets don't belong in the configuration")
		return false
	}
	isURL := err == nil && u.Host != "" && strings.Trim(u.Path, "/")+u.RawQuery == ""
	isEncrypted := isURL && strings.HasPrefix(encrypted, u.Scheme+":")
	d.require(isEncrypted || (isURL && strings.HasPrefix(plain, u.Scheme+":")), path, "", "is %q; must look like %q or %q", text, plain, encrypted)
	return isEncrypted
}

func (d *document) validateUser(path, user, passwordFile string) {
	d.require(passwordFile == "" || user != "", path+".password_file", "", "needs a user as well")
}

// validateTLS checks the options of a TLS table. If a file contains the table but does not set enabled, TLS
// is turned on.
func (d *document) validateTLS(path string, t *certs.Client) {
	if d.isSet(path) && !d.isSet(path+".enabled") {
		t.Enabled = true
	}
	d.require((t.CertFile == "") == (t.KeyFile == ""), path, "", "cert_file and key_file go together")
}
