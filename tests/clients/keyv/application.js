// What order.test.js makes one minified file of: both Keyvs, the store, and code of an application whose methods are named as Keyv's.
import { Keyv as Keyv5 } from "keyv";
import { Keyv as Keyv6 } from "keyv6";

export { KeyvSlotcast } from "../../../clients/node/src/keyv.js";
export { callsOf } from "../../../clients/node/test/keyv_sequences.js";

export const keyvs = { 5: Keyv5, 6: Keyv6 };
export const subclasses = { 5: class Own5 extends Keyv5 {}, 6: class Own6 extends Keyv6 {} };

export class Service {
  constructor(Keyv, store) {
    this.store = store;
    this.keyv = new Keyv({ store, useKeyPrefix: false });
  }

  async set(key, value) {
    await undefined;
    await Promise.all([this.store.delete(key), this.store.set(key, value, undefined)]);
  }
}
