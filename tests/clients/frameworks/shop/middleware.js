// Runs in the Edge runtime.
export const config = { matcher: "/fetched" };

export function middleware() {}
