import { askTagged, show } from "../../../source.js";

export const generateStaticParams = () => [{ id: "built" }];

// With Cache Components its fallback shell is empty, because no Suspense surrounds the parameters.
export default async function Page({ params }) {
  return show(await askTagged(`post-${(await params).id}`));
}
