// usage: node zones.mjs STRATEGY ZONE    (CLUSTER_NODE=host:port)
// valkey-glide reads in its own availability zone.
import { GlideClusterClient, Logger } from "@valkey/valkey-glide";
import { writeAndRead } from "../reading.mjs";

const [host, port] = process.env.CLUSTER_NODE.split(":");
const [readFrom, clientAz] = process.argv.slice(2);

Logger.setLoggerConfig("off");
const client = await GlideClusterClient.createClient({ addresses: [{ host, port: Number(port) }], readFrom, clientAz, requestTimeout: 5000 });
await writeAndRead({ set: (key, value) => client.set(key, value), get: (key) => client.get(key) });
client.close();
