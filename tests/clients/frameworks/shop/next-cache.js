// What Next.js 15 has under other names.
import * as exported from "next/cache";

const all = { ...exported };
export const { cacheLife = all.unstable_cacheLife, cacheTag = all.unstable_cacheTag, updateTag = all.revalidateTag } = all;
