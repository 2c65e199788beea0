import { handlers } from "./cache-handler.js";

export default handlers.useCacheHandler;
