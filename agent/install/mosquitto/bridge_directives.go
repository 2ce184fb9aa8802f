package mosquitto

import (
	"errors"
	"math"
)

const (
	noPSK                   = "the gateway does not support pre-shared keys: use certificates, or passwords over TLS"
	reconnectsAutomatically = "the gateway reconnects automatically, and keeps its session at the broker"
	noLocalConnection       = "the gateway does not connect to itself"
	bridgeTLS               = "the gateway connects with TLS 1.2 or 1.3 and secure cipher suites: check that the broker supports them"
)

// bridgeSpecs lists the bridge directives.
var bridgeSpecs = map[string]spec{
	"connection":                     {syntax: word},
	"address":                        {syntax: wordList, repeat: once},
	"bridge_alpn":                    {syntax: text, repeat: once},
	"bridge_attempt_unsubscribe":     {syntax: boolean, irrelevant: "the gateway drops inbound messages that match no topic line"},
	"bridge_bind_address":            {syntax: text, repeat: once, difference: "the gateway uses the address that the system's routes select: add a route"},
	"bridge_cafile":                  {syntax: text, repeat: once},
	"bridge_capath":                  {syntax: text, repeat: once},
	"bridge_certfile":                {syntax: text, repeat: once},
	"bridge_ciphers":                 {syntax: text, repeat: once, difference: bridgeTLS},
	"bridge_ciphers_tls1.3":          {syntax: text, repeat: once, difference: bridgeTLS},
	"bridge_identity":                {syntax: text, repeat: once},
	"bridge_insecure":                {syntax: boolean},
	"bridge_keyfile":                 {syntax: text, repeat: once},
	"bridge_max_packet_size":         {syntax: number, same: []string{"0"}, difference: "the gateway sends every message that the broker allows: limit the size in the devices, or with max_packet_size"},
	"bridge_max_topic_alias":         {syntax: uint16s, irrelevant: "topic aliases only save bytes"},
	"bridge_outgoing_retain":         {syntax: boolean},
	"bridge_protocol_version":        {syntax: protocolVersion},
	"bridge_psk":                     {syntax: text, repeat: once},
	"bridge_receive_maximum":         {syntax: numberIn(1, math.MaxUint16), irrelevant: "the gateway has its own flow control"},
	"bridge_reload_type":             {syntax: oneOf("lazy", "immediate"), irrelevant: reconnectsAutomatically},
	"bridge_require_ocsp":            {syntax: boolean, same: isOff},
	"bridge_session_expiry_interval": {syntax: numberIn(0, math.MaxUint32), irrelevant: reconnectsAutomatically},
	"bridge_tcp_keepalive":           {syntax: wordList, irrelevant: reconnectsAutomatically},
	"bridge_tcp_user_timeout":        {syntax: number, irrelevant: reconnectsAutomatically},
	"bridge_tls_use_os_certs":        {syntax: boolean},
	"bridge_tls_version":             {syntax: text, repeat: once},
	"cleansession":                   {syntax: boolean},
	"idle_timeout":                   {syntax: number, irrelevant: reconnectsAutomatically},
	"keepalive_interval":             {syntax: numberIn(math.MinInt32, math.MaxUint16)},
	"local_cleansession":             {syntax: boolean},
	"local_clientid":                 {syntax: text, repeat: once, irrelevant: noLocalConnection},
	"local_password":                 {syntax: text, repeat: once, irrelevant: noLocalConnection},
	"local_username":                 {syntax: text, repeat: once, irrelevant: noLocalConnection},
	"notification_topic":             {syntax: text, repeat: once},
	"notifications":                  {syntax: boolean},
	"notifications_local_only":       {syntax: boolean},
	"remote_clientid":                {syntax: text, repeat: once},
	"remote_password":                {syntax: text, repeat: once},
	"remote_username":                {syntax: text, repeat: once},
	"restart_timeout":                {syntax: wordList, irrelevant: reconnectsAutomatically},
	"round_robin":                    {syntax: boolean, irrelevant: "the gateway tries all addresses in order whenever it connects"},
	"start_type":                     {syntax: oneOf("automatic", "lazy", "once"), same: []string{"automatic"}, difference: "the gateway is always connected: on a metered link, see schedule and daily_bytes in [uplink]"},
	"threshold":                      {syntax: number, irrelevant: "it only applies to start_type lazy"},
	"topic":                          {syntax: wordList, repeat: adds},
	"try_private":                    {syntax: boolean},
}

// protocolVersion parses bridge_protocol_version, which allows nothing after the version.
func protocolVersion(rest string) (string, error) {
	w, err := oneOf("mqttv31", "mqttv311", "mqttv50")(rest)
	if err == nil && w != rest {
		return "", errors.New("nothing may follow the version, not even a space or a comment")
	}
	return w, err
}
