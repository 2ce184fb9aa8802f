// Package mqttsource reads orders from a central MQTT broker. Begin with [Source].
//
// The site has one session at the broker, which subscribes to the topics below [Source.Topic]. The gateway that reads takes it
// over. A message is acknowledged when its order is stored on site. If the broker has lost the session, the site notes a gap.
//
// # Once
//
// A broker has no offsets. It sends a message again after a cut, and after it went back to a backup. So the origin of each order has
// a checksum of its content, and its packet id. See history.check for the rules. If the site can't be sure that a message is a
// repeat, it refuses the message and says so.
//
// # Expiry
//
// A broker deletes a message at the end of its expiry interval, and no receipt says so. It also does not count the time on the
// way to the site, which may be 90 s while an uplink stalls. A sender avoids both with the user properties mqtt.expiry and
// cistern.time, if its clock is right.
//
// # Decisions and their price
//
//   - The session has a connection of its own, since the drain's client id belongs to one gateway. Its PINGREQs cost less than
//     TCP's probes of the drain's connection, which package agent/centre turns off in return.
//   - The broker's retained messages are never read: after a lost session they would repeat old orders. So orders from before the
//     site's first connection don't arrive.
//   - A message that is too large crosses the uplink, and is refused then. With a limit in CONNECT the broker would drop it silently.
//   - A record that any site has drained is refused, since a device chose its topic. MQTT 3.1.1 has no mark for it: there only the
//     prefix of each site and the broker's access list keep records away from orders.
//   - An order without cistern.receipt arrives again after a backup, if the broker does not keep packet ids with its queue, or
//     the queue begins with id 1. Mosquitto keeps them.
//   - Without cistern.receipt another case stays open. A broker gives an order the packet id of an equal earlier one, and its first
//     send is lost in a cut. Then it counts as a repeat. Mosquitto uses an id again only after 65,535 others, or after a backup.
package mqttsource
