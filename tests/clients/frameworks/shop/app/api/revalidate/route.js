import { revalidatePath, revalidateTag } from "next/cache";

export async function POST(request) {
  const { tag, profile, path, type } = await request.json();
  if (tag) revalidateTag(tag, profile);
  else revalidatePath(path, type);
  return new Response(null, { status: 204 });
}
